"""Tokens and policies that were made over HTTP. All are in one record of the ensemble, with digests in the place of secrets.

A client that can write that record can give itself every right. So there are no such tokens where the ensemble is open to everybody (``credentials`` in the node's file). Tokens in the
nodes' files stand beside them, each with a policy of its name, and are not changed here.
"""

import logging
from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Final

from quorate.consul.acl.resolver import MANAGEMENT, MANAGEMENT_POLICY, ZERO_TIME, Access, Rights
from quorate.consul.acl.rules import NAMED, WHOLE, Rules, parse
from quorate.consul.catalog.backend import PLACE, Backend
from quorate.consul.catalog.json import Shape
from quorate.consul.errors import NO_LEADER, Refusal
from quorate.consul.http.responses import DATACENTER
from quorate.registry.catalog.records import Node
from quorate.registry.registry import Done

log = logging.getLogger(__name__)

ACL: Final = f"{PLACE}acl"
EVERYTHING: Final = "00000000-0000-0000-0000-000000000001"
"""The policy of that id allows everything."""
_ALL_RULES: Final = "\n".join(
    [*[f'{kind} = "write"' for kind in WHOLE], *[f'{kind}_prefix "" {{ policy = "write" }}' for kind in NAMED]]
)
_IN_FILES: Final = "In the nodes' files"
Shapes = dict[str, Shape]
"""By their ids."""
Edit = Callable[[Shapes, Shapes, int], None]
"""Changes the policies and the tokens that were made over HTTP; what is new gets the index. Raises Refused."""


class Tokens:
    """Answers ``access`` for the secrets that are in no file."""

    def __init__(self, backend: Backend, access: Access) -> None:
        self._backend = backend
        self._allowed = access.allowed
        self.is_in_a_file = access.is_in_a_file
        self.fixed: Shapes = {
            EVERYTHING: _policy(
                EVERYTHING, MANAGEMENT_POLICY, "Builtin Policy that grants unlimited access", _ALL_RULES
            )
        }
        """Policies that nobody changes over HTTP."""
        self.tokens_of_files: Shapes = {}
        for found in access.tokens:
            policy = EVERYTHING if found.name == MANAGEMENT else found.id
            if policy == found.id:
                self.fixed[policy] = _policy(policy, found.name, _IN_FILES, found.text)
            self.tokens_of_files[found.id] = _token(found.id, found.name, policy)
        self.policies: Shapes = {}
        self.tokens: Shapes = {}
        """All, also those of the files."""
        self._rights: dict[tuple[str, str], Rights] = {}
        """By id and digest. A token keeps one object for life, because requests that wait hold it."""
        self._by_digest: dict[str, Rights] = {}
        access.made = self._find
        backend.catalogue.node_listeners.append(self._changed)
        self._follow()

    def change(self, edit: Edit, done: Done) -> None:
        def change(before: Node | None) -> Node:
            place = before or Node(ACL)
            policies, tokens = dict(_part(place, "policies")), dict(_part(place, "tokens"))
            indexes = [one["ModifyIndex"] for one in (*policies.values(), *tokens.values())]
            edit(policies, tokens, max([place.modified, *indexes]) + 1)
            return place._replace(extra={"policies": policies, "tokens": tokens})

        self._backend.registry.change_node(ACL, change, done)

    def _find(self, secret: str) -> Rights | None:
        """Raises Refusal while this member does not know the tokens yet."""
        if not self._backend.registry.loaded:
            raise Refusal(500, NO_LEADER)
        return self._by_digest.get(digest(secret))

    def _changed(self, name: str, before: Node | None, after: Node | None) -> None:
        if name == ACL:
            self._follow()

    def _follow(self) -> None:
        place = self._backend.catalogue.nodes().get(ACL)
        tokens = _part(place, "tokens")
        self.policies = policies = {**self.fixed, **_part(place, "policies")}
        self.tokens = {**self.tokens_of_files, **tokens}
        before, self._rights = self._rights, {}
        for id_, token in tokens.items():
            key, now = (id_, token["Digest"]), Rights(id_, rules=self._rules(token, policies))
            self._rights[key] = before.pop(key, now)
            self._rights[key].become(now)
        for deleted in before.values():
            deleted.become(Rights(rules=Rules([], False)))
        self._by_digest = {hashed: rights for (_, hashed), rights in self._rights.items()}

    def _rules(self, token: Shape, policies: Mapping[str, Shape]) -> Rules | None:
        """None for everything."""
        if token["Policies"] == [EVERYTHING]:
            return None
        rules = []
        for policy in [policies[id_] for id_ in token["Policies"] if id_ in policies]:
            if not policy["Datacenters"] or DATACENTER in policy["Datacenters"]:
                try:
                    rules += parse(policy["Rules"])
                except ValueError as error:
                    # it may deny something
                    log.error("token %s has no rights: policy %s: %s", token["AccessorID"], policy["Name"], error)
                    return Rules([], False)
        return Rules(rules, self._allowed)


def digest(secret: str) -> str:
    """Secrets are random, so that a fast one is good enough."""
    return blake2b(secret.encode(), digest_size=32).hexdigest()


def _policy(id_: str, name: str, description: str, rules: str) -> Shape:
    indexes = {"CreateIndex": 1, "ModifyIndex": 1}
    return {"ID": id_, "Name": name, "Description": description, "Rules": rules, "Datacenters": None, **indexes}


def _token(id_: str, name: str, policy: str) -> Shape:
    created = {"CreateTime": ZERO_TIME, "CreateIndex": 1, "ModifyIndex": 1}
    return {"AccessorID": id_, "Description": name, "Policies": [policy], "Local": False, **created}


def _part(place: Node | None, name: str) -> Shapes:
    found = None if place is None else place.extra.get(name)
    return found if isinstance(found, dict) else {}
