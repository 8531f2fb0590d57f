"""The forms that create, edit and delete the store's keys, Consul's keys and znodes.

A form holds the revision of the value that it has shown. Version numbers would not be enough, because they start again
when a key is deleted and created anew. Even revisions can repeat if a new cluster is started at the same address, so
the form also holds a digest of the value. The write itself is a compare-and-set, so it is safe to repeat.

An edit changes only the value. A key keeps its lease, flags and session, and a znode keeps its ACL.
"""

import hashlib
from abc import ABC, abstractmethod
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from quorate.clients.kv.errors import ConflictError
from quorate.clients.kv.records import Item
from quorate.cluster.inspection.consul import ConsulKey
from quorate.cluster.inspection.errors import AlreadyExistsError, InspectionError, NotFoundError, VersionMismatchError
from quorate.cluster.inspection.zookeeper import Znode
from quorate.console.forms import Form, Notice
from quorate.console.forms.fields import data_of, editable
from quorate.console.language import _, translatable
from quorate.console.query import Query, url
from quorate.console.sources import Sources, require
from quorate.console.views import Context
from quorate.errors import UsageError
from quorate.servers.zookeeper.protocol.paths import parent_path

_VALUE_MAX: Final = 1 << 20
"""The size of the largest value that a form may hold. Its encoding must fit into a request's body."""


class _Wording(NamedTuple):
    title: str
    failure: str
    no_effect: str


_ACTIONS: Final = {
    "create": _Wording(
        translatable("Create a {noun}"),
        translatable("The {noun} was not created"),
        translatable("Nothing was changed."),
    ),
    "edit": _Wording(
        translatable("Edit the {noun}"), translatable("The {noun} was not changed"), translatable("Nothing was saved.")
    ),
    "delete": _Wording(
        translatable("Delete the {noun}"),
        translatable("The {noun} was not deleted"),
        translatable("Nothing was deleted."),
    ),
}


class Stored(NamedTuple):
    """A value as a form shows it. ``revision`` changes with every write, and ``label`` names it for the user."""

    value: bytes
    revision: str
    label: str
    remark: str

    @property
    def identity(self) -> str:
        return f"{self.revision}-{hashlib.sha256(self.value).hexdigest()}"


class _Editor[Entry](ABC):
    """The forms of one service. The URL's parameter ``name`` is the key or the path."""

    noun = translatable("key")
    creation_hint = ""
    repeats_writes = False
    """Whether ``write`` may conflict with its own first attempt, whose response was lost."""

    @abstractmethod
    async def read(self, sources: Sources, name: str) -> Entry | None:
        """Return the latest entry, or None if there is none."""

    @abstractmethod
    async def write(self, sources: Sources, name: str, value: bytes | None, old: Entry | None) -> bool:
        """Replace ``old``, or return False if it has changed. A ``value`` of None deletes it."""

    @abstractmethod
    def stored(self, entry: Entry) -> Stored: ...

    @abstractmethod
    def view(self, name: str, done: str | None = None) -> str:
        """Return the URL of an entry."""

    @abstractmethod
    def listing(self, name: str, done: str | None = None) -> str:
        """Return the URL of the list that has an entry."""

    def forms(self, folder: str) -> dict[str, Form]:
        return {
            f"{folder}/{action}": Form(
                "editor",
                partial(self._with_noun, wording.failure),
                partial(self._describe, action),
                partial(self._submit, action),
                partial(self._load, action),
            )
            for action, wording in _ACTIONS.items()
        }

    def _with_noun(self, text: str) -> str:
        return _(text, noun=_(self.noun))

    def _describe(self, action: str, query: Query) -> Context:
        title = self._with_noun(_ACTIONS[action].title)
        context = {"title": title, "action": action, "noun": self.noun, "hint": self.creation_hint}
        if action == "create":
            return context | {"subject": "", "back": self.listing(query.text("name"))}
        name = query.required("name")
        return context | {"subject": name, "back": self.view(name)}

    async def _load(self, action: str, sources: Sources, query: Query) -> Context:
        name = query.text("name")
        if action == "create":
            return {"fields": {"name": name}}
        if (entry := await self.read(sources, name)) is None:
            raise NotFoundError(_("there is no {noun} {name}", noun=_(self.noun), name=name))
        current = self.stored(entry)
        fields = _fields(current)
        if action == "delete":
            return {"fields": fields, "current": current}
        if len(current.value) > _VALUE_MAX:
            raise UsageError(
                _(
                    "the value has {size} bytes, and the console edits at most {limit}",
                    size=len(current.value),
                    limit=_VALUE_MAX,
                )
            )
        fields["value_format"], fields["value"] = editable(current.value)
        return {"fields": fields}

    async def _submit(self, action: str, sources: Sources, query: Query, form: Query) -> str | Context:
        name = (form if action == "create" else query).required("name")
        revision = "" if action == "create" else form.required("revision")
        value = None if action == "delete" else data_of(form, "value")
        target = self.listing if value is None else self.view
        entry = await self.read(sources, name)
        exists, in_doubt = entry is not None, False
        if (exists or value is not None) and revision == ("" if entry is None else self.stored(entry).identity):
            if await self.write(sources, name, value, entry):
                return target(name, "deleted" if value is None else "saved" if exists else "created")
            entry, in_doubt = await self.read(sources, name), self.repeats_writes
        current = None if entry is None else self.stored(entry)
        # An earlier attempt may have succeeded although its response was lost.
        if (None if current is None else current.value) == value:
            return target(name, "deleted" if value is None else "unchanged")
        outcome = _("Your change may have been made before another one.") if in_doubt else _(_ACTIONS[action].no_effect)
        if action == "create":
            notice = Notice(
                _("The {noun} exists already", noun=_(self.noun)),
                _("{outcome} Choose another name.", outcome=outcome),
                "warn",
            )
            return {"notice": notice, "current": current}
        if current:
            heading = _("The {noun} was changed after you opened it", noun=_(self.noun))
        else:
            heading = _("The {noun} was deleted after you opened it", noun=_(self.noun))
        advice = _("Check its current value first.") if value is None else _("Your text is still below.")
        notice = Notice(heading, f"{outcome} {advice}", "warn")
        return {"notice": notice, "current": current, "fields": _fields(current) | {"conflict": "1"}}


def _fields(current: Stored | None) -> dict[str, str]:
    if current is None:
        return {"revision": "", "label": "", "remark": ""}
    return {"revision": current.identity, "label": current.label, "remark": current.remark}


def _folder(key: str) -> str:
    return key[: key.rfind("/") + 1]


class _StoreEditor(_Editor[Item]):
    async def read(self, sources: Sources, name: str) -> Item | None:
        return await require(require(sources.writers).kv).client.get(name)

    async def write(self, sources: Sources, name: str, value: bytes | None, old: Item | None) -> bool:
        client = require(require(sources.writers).kv).client
        revision, lease = (old.modified, old.lease) if old else (0, 0)
        try:
            if value is None:
                await client.delete(name, revision=revision)
            else:
                await client.put(name, value, revision=revision, lease=lease)
        except ConflictError:
            return False
        return True

    def stored(self, entry: Item) -> Stored:
        remark = _("The key belongs to lease {lease}, and ends with it.", lease=entry.lease) if entry.lease else ""
        return Stored(entry.value, str(entry.modified), _("version {number}", number=entry.version), remark)

    def view(self, name: str, done: str | None = None) -> str:
        return url("kv/key", key=name, done=done)

    def listing(self, name: str, done: str | None = None) -> str:
        return url("kv/keys", prefix=_folder(name) or None, done=done)


class _ConsulEditor(_Editor[ConsulKey]):
    creation_hint = translatable("A slash separates folders.")
    repeats_writes = True

    async def read(self, sources: Sources, name: str) -> ConsulKey | None:
        # Reject the segments "", "." and "..", because Consul's HTTP server would redirect the path to another key.
        if {"", ".", ".."} & set(name.removesuffix("/").split("/")):
            raise UsageError(_("{name!r} is not a key of Consul, expected one such as app/config", name=name[:100]))
        return await require(require(sources.writers).consul).key(name)

    async def write(self, sources: Sources, name: str, value: bytes | None, old: ConsulKey | None) -> bool:
        consul = require(require(sources.writers).consul)
        index, flags = (old.modified, old.flags) if old else (0, 0)
        return await (consul.delete(name, index) if value is None else consul.put(name, value, index, flags))

    def stored(self, entry: ConsulKey) -> Stored:
        remark = _("Session {session} holds a lock on this key.", session=entry.session) if entry.session else ""
        return Stored(entry.value, str(entry.modified), _("modify index {number}", number=entry.modified), remark)

    def view(self, name: str, done: str | None = None) -> str:
        return url("consul/keys", key=name, done=done)

    def listing(self, name: str, done: str | None = None) -> str:
        return url("consul/keys", key=_folder(name) or None, done=done)


class _ZnodeEditor(_Editor[Znode]):
    noun = translatable("znode")
    creation_hint = translatable(
        "Missing parents are created too. The new znodes are persistent, and their ACL is open to all."
    )

    async def read(self, sources: Sources, name: str) -> Znode | None:
        client = require(require(sources.writers).zookeeper)
        await client.sync()
        with suppress(NotFoundError):
            return await client.get(name)
        return None

    async def write(self, sources: Sources, name: str, value: bytes | None, old: Znode | None) -> bool:
        client = require(require(sources.writers).zookeeper)
        try:
            if old is None:
                await client.create(name, value or b"", parents=True)
            elif value is None:
                await client.delete(name, version=old.stat.version)
            else:
                await client.set(name, None if old.is_null and not value else value, version=old.stat.version)
        except AlreadyExistsError, NotFoundError, VersionMismatchError:
            return False
        # Sync the session that reads the next page, because its server may not have this write yet.
        with suppress(InspectionError):
            await require(sources.zookeeper).sync()
        return True

    def stored(self, entry: Znode) -> Stored:
        remark = _("The znode is ephemeral, and ends with its owner's session.") if entry.stat.ephemeral_owner else ""
        return Stored(entry.data, str(entry.stat.mzxid), _("version {number}", number=entry.stat.version), remark)

    def view(self, name: str, done: str | None = None) -> str:
        return url("zookeeper", path=name, done=done)

    def listing(self, name: str, done: str | None = None) -> str:
        return url("zookeeper", path=parent_path(name), done=done)


FORMS: Final = _StoreEditor().forms("kv") | _ConsulEditor().forms("consul") | _ZnodeEditor().forms("zookeeper")
