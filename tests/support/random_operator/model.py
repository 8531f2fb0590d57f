"""The operator's steps, the invariants after each of them, and the repair by following the messages.

A sequence is text, such as ``kill 3; write; wipe 1; start 1; repair``. The exemptions from the invariants are those of
docs/internals/storage.md#what-cannot-be-detected, and are marked with "Exemption" below.
"""

import re
import shutil
from typing import NamedTuple, Self

from tests.support import corruption
from tests.support.random_operator.driver import Driver
from tests.support.random_operator.liveness import Liveness
from tests.support.random_operator.volumes import Volumes

MEMBERS_MAX = 5
_REPAIR_ROUNDS = 12
_COMMAND = re.compile(r"`((?:quorate |kafka-|mv )[^`]+)`")
_OFFLINE = re.compile(r"quorate (format|rejoin) |kafka-storage|mv ")
_GIVES_UP = re.compile(r"quorate rejoin |mv ")
_FOUNDS = re.compile(r"--new-cluster|--standalone|--initial-controllers")
_CHANGES_MEMBERS = re.compile(r"quorate member |kafka-metadata-quorum")
_RECOVER, _CONFLICT = "recover", "two histories"
"""The remedies that are more than one command."""


class Step(NamedTuple):
    """A method of :class:`Operator`, and its arguments. Without a volume, a step applies to all of the member's."""

    kind: str
    node: int = 0
    volume: str = ""

    def __str__(self) -> str:
        return " ".join(str(field) for field in self if field)


def parse(sequence: str) -> list[Step]:
    rows = (text.split() for text in sequence.split(";") if text.strip())
    return [Step(kind, int(rest[0]) if rest else 0, "".join(rest[1:])) for kind, *rest in rows]


class Repair(NamedTuple):
    """The outcome of a repair. The items include the exempt ones."""

    remedies: list[str]
    """What it took besides mounting, formatting and restarting."""
    served: set[str]
    lost: set[str]

    @property
    def had_two_histories(self) -> bool:
        return _CONFLICT in self.remedies


class Operator:
    """Applies steps to a cluster, and raises AssertionError if an invariant does not hold.

    Which steps are possible depends only on the earlier steps, so a sequence can be replayed with any driver.
    """

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.volumes = Volumes(driver)
        self._liveness = Liveness(driver, self.volumes)
        self.steps: list[Step] = []
        self.repairs: list[Repair] = []
        self.acknowledged: set[str] = set()
        """The items that must be served."""
        self._written: set[str] = set()
        """All items that were acknowledged, also the exempt ones."""
        self._destroyed: set[str] = set()
        """The items whose last copy is gone, until the operator has accepted a loss."""
        self._writes = 0
        self._foreign: set[str] = set()
        """The items that a copy of the cluster has acknowledged."""
        self._started: dict[int, set[str]] = {}
        """The members that the operator has started, with the items that were acknowledged by then."""
        self._last_id = max(driver.members)
        self._damaged: set[int] = set()
        """The members that have had an empty or old volume since the last repair."""
        self._empty: set[int] = set()
        """Those of them that can tell so."""
        self._edited = False
        self._added: list[int] = []
        """The members that only an edit has added."""
        self._stale: set[int] = set()
        """The members that have not read their edited file yet."""
        self._forked: set[int] = set()
        """The members of a quorum that lacks an acknowledged item and cannot know it."""
        self._best = 0
        """During a repair, the member whose history is kept."""

    def __enter__(self) -> Self:
        try:
            for node in self.driver.members:
                self.volumes.wipe(node)
            self.driver.found()
            self._started = {node: set() for node in self.driver.members}
            self._await_green()
            self.write()
            for node in self.driver.members:
                self.backup(node)
            self.repair()
            self.write()
        except BaseException:
            self.driver.close()
            raise
        self.repairs.clear()
        return self

    def __exit__(self, *_: object) -> None:
        self.driver.close()

    @property
    def sequence(self) -> str:
        return "; ".join(map(str, self.steps))

    def possible(self) -> list[Step]:
        """Return the steps that make sense now."""
        members, unmounted = self.driver.members, self.volumes.unmounted
        steps = [Step("write"), Step("repair")]
        steps += [Step("outage")] * bool(self._started) + [Step("boot")] * (len(members) - len(self._started) > 1)
        for node in members:
            kinds = ["stop", "kill"] if node in self._started else ["start"]
            names = ("", *self.driver.volumes) if len(self.driver.volumes) > 1 else ("",)
            if any(owner == node for owner, _ in unmounted):
                kinds += ["mount"]
            else:
                steps += [Step("unmount", node, name) for name in names]
                kinds += ["backup"] * (node not in self._damaged)
                # Exemption: the operator leaves one member's data alone.
                if set(members) - self._damaged - {node}:
                    steps += [Step("wipe", node, name) for name in names]
                    steps += [Step("delete", node, kind) for kind in self.driver.deletable]
                    kinds += ["restore"] * (node in self.volumes.backed_up)
                    can_join = not self.driver.may_lack_a_quorum([node])
                    kinds += ["move"] * (self.driver.has_partitions and can_join and node not in self._damaged)
                elif len(members) == 1:
                    steps += [Step("delete", node, kind) for kind in self.driver.deletable]
                steps += [Step("omit", node, name) for name in self.driver.optional_volumes]
            kinds += ["role"] * self.driver.may_change_role(node)
            steps += [Step(kind, node) for kind in (*kinds, "readdress")]
        # Exemption: the copy of a member that is down looks like that member after a move.
        if self._is_sound() or not self.driver.moves_without_a_command:
            steps += [Step("copy")] * (self.volumes.backed_up >= set(members))
        if self._is_sound():
            survives = not any(self.driver.may_lack_a_quorum([node]) for node in members)
            steps += [Step("replace")] * (self.driver.reports_losses and survives)
            steps += [Step("rewind", node) for node in members if survives]
            steps += [Step("shrink", node) for node in members if len(members) > 1]
            steps += [Step("grow")] * (len(members) < MEMBERS_MAX) + [Step("edit")] * (len(members) + 2 <= MEMBERS_MAX)
        return [step for step in steps if step.kind not in self.driver.unsupported]

    def apply(self, step: Step) -> None:
        assert step in self.possible(), f"`{step}` is not possible after: {self.sequence}"
        self.steps.append(step)
        try:
            serving = self._liveness.serving_majority(self.acknowledged) if step.kind == "start" else {}
            getattr(self, step.kind)(*filter(None, step[1:]))
            self._check()
            self._check_live(serving)
        except AssertionError as error:
            error.add_note(f"after: {self.sequence}")
            for node in self.driver.members:
                error.add_note(f"---- member {node}\n{self.driver.messages(node)[-2500:]}")
            raise

    def replay(self, sequence: str) -> None:
        for step in parse(sequence):
            self.apply(step)

    # ---- Invariants

    def _is_sound(self) -> bool:
        return not (self._damaged or self._edited) and self._started.keys() == set(self.driver.members)

    def _await_green(self) -> None:
        assert self.driver.wait(self.driver.green), "the status stays red although nothing is wrong"
        self._liveness.reset()

    def _check_live(self, serving: dict[int, set[str]]) -> None:
        """``serving`` has the items that the members of a majority must go on serving."""
        started = set(self._started)
        if self.driver.may_have_a_quorum(started):
            self._liveness.note_quorum(started)
        # A sound cluster is green. An edit may need a command, or the restart of members that have not read it.
        if self._is_sound() or self._edited:
            return
        self._liveness.require(serving, "a majority served before this start")
        self._liveness.check_intact(started, self._damaged | self._forked, self.acknowledged)

    def _check(self) -> None:
        if self._is_sound():
            self._await_green()
        else:
            self.driver.settle()
        # A second look finds a file that a server has renamed during the first.
        erased = self.acknowledged - self.volumes.all_items()
        assert not erased or not erased - self.volumes.all_items(), f"no file has {sorted(erased)} any more"
        visible = set().union(*map(self.volumes.mounted_items, self.driver.members))
        expected = set(self.acknowledged)
        if self.driver.green():
            # Exemption: no member can miss an item that is only on volumes that are not mounted.
            self._check_served(expected & visible if self._forked else expected)
            if not self._forked:
                self._check_new_client()
        # Exemption: a quorum that has forgotten an item serves without it.
        elif not self._forked:
            for node in filter(self.driver.running, self.driver.members):
                self._read(node, expected)

    def _read(self, node: int, items: set[str]) -> set[str]:
        """Return the items that a member serves. It may fail to respond, but must not give a wrong response."""
        found = self.driver.read(node, items | self._foreign)
        denied = sorted(item for item in items if found.get(item) is False)
        assert not denied, f"member {node} says that {denied} do not exist"
        assert not any(map(found.get, self._foreign)), f"member {node} serves the writes of a copy"
        return set(filter(found.get, items))

    def _check_served(self, items: set[str]) -> None:
        def is_served() -> bool:
            return all(self._read(node, items) == items for node in self.driver.members) or not self.driver.green()

        assert self.driver.wait(is_served), "the status is green, but not all items are served"

    def _check_new_client(self) -> None:
        driver = self.driver
        works = driver.wait(lambda: driver.serves_a_new_client() or not driver.green())
        assert works, "the status is green, but a new client cannot write or join a group"
        if driver.reports_losses:
            assert not self._destroyed, (
                f"the status is green, but the loss of {sorted(self._destroyed)} is not accepted"
            )

    def _give_up_singles(self) -> None:
        """Note the items with one replica that the operator has just destroyed."""
        gone = {item for item in self.acknowledged - self.volumes.all_items() if item.startswith("single")}
        self._destroyed |= gone
        self.acknowledged -= gone

    def _damage(self, node: int) -> None:
        self._damaged.add(node)
        self._liveness.moved.discard(node)
        self._liveness.restored.discard(node)

    def _after_damage(self, node: int, existed: set[str]) -> None:
        self._damage(node)
        # Exemption: the operator has destroyed the last copy.
        self.acknowledged -= existed - self.volumes.all_items()
        voters = set(self.driver.members) - (set() if self.driver.empty_members_vote(len(self._empty)) else self._empty)
        held = {voter: self.volumes.mounted_items(voter) for voter in voters}
        for item in self.acknowledged:
            lacking = {voter for voter in voters if item not in held[voter]}
            if not item.startswith("single") and 2 * len(lacking) > len(self.driver.members):
                self._forked |= lacking

    # ---- Steps

    def write(self) -> None:
        self._writes += 1
        items: set[str] = set()

        def is_written() -> bool:
            items.update(self.driver.write(self._writes))
            return f"item-{self._writes:04}" in items or not self._is_sound()

        assert self.driver.wait(is_written), "a green cluster takes no write"
        self._written |= items
        # Exemption: the writes to a second history are given up with it.
        if not self._forked:
            self.acknowledged |= items

    def start(self, node: int) -> None:
        self._started[node] = set(self.acknowledged)
        self._stale.discard(node)
        self.driver.start(node)

    def stop(self, node: int) -> None:
        if self._started.pop(node, None) is not None:
            self._liveness.in_sync.discard(node)
        self.driver.stop(node)

    def kill(self, node: int) -> None:
        if self._started.pop(node, None) is not None:
            self._liveness.unclean.add(node)
        self.driver.kill(node)

    def outage(self) -> None:
        """Kill all members at once."""
        for node in self.driver.members:
            self.kill(node)

    def boot(self) -> None:
        """Start all stopped members, without time for an election in between."""
        for node in sorted(set(self.driver.members) - self._started.keys()):
            self.start(node)

    def rewind(self, newest: int) -> None:
        """Restore snapshots of all running members, of which one was taken a write later. Start the others."""
        older = [node for node in self.driver.members if node != newest]
        common = set(self.acknowledged)
        for node in older:
            self._snapshot(node)
        self.write()
        self._snapshot(newest)
        self.outage()
        for node in self.driver.members:
            self.volumes.restore(node)
        # Exemption: the operator keeps the majority's history. The newest snapshot may not know of the last commit.
        self.acknowledged = common
        self.volumes.backed_up.remove(newest)
        self._damage(newest)
        for node in older:
            self.start(node)

    def _replicated(self) -> set[str]:
        return {item for item in self.acknowledged if not item.startswith("single")}

    def _snapshot(self, node: int) -> None:
        has_caught_up = self.driver.wait(lambda: self._replicated() <= self.volumes.mounted_items(node))
        assert has_caught_up, f"the status is green, but member {node} does not catch up"
        with self.driver.frozen(node):
            self.volumes.back_up(node)

    def move(self, node: int) -> None:
        """Stop a member, give it newly formatted volumes, and move only the folders of its partitions there."""
        self.stop(node)
        existed = self.volumes.all_items()
        self.driver.move_partitions(node)
        self._empty.add(node)
        self._after_damage(node, existed)
        self._liveness.moved.add(node)
        self._liveness.unclean.add(node)

    def backup(self, node: int) -> None:
        """Stop a member, and take the copy that ``restore`` and ``copy`` use."""
        self.stop(node)
        self.volumes.back_up(node)

    def wipe(self, node: int, *names: str) -> None:
        self.kill(node)
        existed = self.volumes.all_items()
        self.volumes.wipe(node, *names)
        self._give_up_singles()
        self._empty.add(node)
        self._after_damage(node, existed)

    def delete(self, node: int, kind: str) -> None:
        """Stop a member, and delete its oldest files, as a cleaner of old files does."""
        self.stop(node)
        self.driver.delete_oldest(node, kind)
        self._give_up_singles()
        self._damage(node)

    def omit(self, node: int, name: str) -> None:
        """Stop a member, and leave a volume out of its file until the next repair."""
        self.stop(node)
        self.driver.omitted.add((node, name))
        self.driver.configure()
        self._damage(node)

    def replace(self) -> None:
        """Give each member new volumes as soon as the previous one is ready, as Kubernetes does. Then repair."""
        for node in reversed(self.driver.members):
            self.stop(node)
            self.volumes.wipe(node)
            self._give_up_singles()
            self._damage(node)
            self._started[node] = set(self.acknowledged)
            self.driver.start_replaced(node)
        self.repair()

    def unmount(self, node: int, *names: str) -> None:
        self.kill(node)
        for name in names or self.driver.volumes:
            self.volumes.unmount(node, name)
        self._empty.add(node)
        self._after_damage(node, set())

    def mount(self, node: int) -> None:
        self.kill(node)
        existed = self.volumes.all_items()
        for name in self.driver.volumes:
            if (node, name) in self.volumes.unmounted:
                self.volumes.mount(node, name)
        self._empty.discard(node)
        self._after_damage(node, existed)

    def restore(self, node: int) -> None:
        self.kill(node)
        existed = self.volumes.all_items()
        self.volumes.restore(node)
        # Exemption: a restored member has no trace of its later records.
        self._destroyed.clear()
        self._empty.discard(node)
        self._after_damage(node, existed)
        self._liveness.restored.add(node)

    def copy(self) -> None:
        """Hold a restore drill: start the backups on other ports, and write to both clusters."""
        root = self.driver.root / "copy"
        root.mkdir()
        drill = self.driver.copy(root)
        try:
            for node in drill.members:
                shutil.rmtree(drill.machine(node), ignore_errors=True)
                corruption.copy(self.volumes.backup_of(node), drill.machine(node))
                drill.start(node)
            drill.settle()
            self._writes += 1
            self._foreign |= drill.write(self._writes)
            self.write()
        finally:
            drill.close()
            shutil.rmtree(root)

    def _new_member(self) -> int:
        self._last_id += 1
        self.driver.members.append(self._last_id)
        self.volumes.wipe(self._last_id)
        return self._last_id

    def grow(self) -> None:
        node = self._new_member()
        self._started[node] = set(self.acknowledged)
        self.driver.grow(node)

    def shrink(self, node: int) -> None:
        del self._started[node]
        self.driver.members.remove(node)
        self.driver.shrink(node)

    def _configure(self, *moved: int) -> None:
        self.driver.configure(*moved)
        self._edited = True
        self._stale = set(self._started)

    def readdress(self, node: int) -> None:
        """Stop a member, and give it new ports in all files."""
        self.stop(node)
        self._configure(node)

    def role(self, node: int) -> None:
        """Stop a member, and add it to the controllers or remove it from them in all files."""
        self.stop(node)
        self.driver.change_role(node)
        self._configure()

    def edit(self) -> None:
        """Add two members to all files, as a change of ``replicas`` in a Helm chart does."""
        self._added = [self._new_member(), self._new_member()]
        for node in self._added:
            self._empty.add(node)
            self._after_damage(node, set())
        self._configure()

    # ---- Following the messages

    def repair(self) -> None:
        """Mount all volumes, start all members with their current files, and follow the messages until all is green."""
        driver = self.driver
        for node in sorted({node for node, _ in self.volumes.unmounted}):
            self.mount(node)
        if driver.omitted:
            self._stale |= {node for node, _ in driver.omitted}
            driver.omitted.clear()
            driver.configure()
        for node in sorted(self._stale):
            self.stop(node)
        replicated = self._replicated()
        held = {node: len(self.volumes.mounted_items(node) & replicated) for node in driver.members}
        self._best = max(held, key=lambda node: (held[node], node not in self._damaged))
        done = self._follow_until_green()
        if _CONFLICT in done or _RECOVER in done:
            self._destroyed.clear()
        if self._added:
            driver.rebalance()
            self._await_green()
        self._check_caught_up()
        self._damaged, self._empty, self._forked, self._edited, self._added = set(), set(), set(), False, []
        self._liveness.reset()
        self._check_served(self.acknowledged)
        found = driver.read(driver.members[0], self._written)
        served = self.acknowledged | set(filter(found.get, self._written))
        self.repairs.append(Repair([text for text in done if " format " not in text], served, self._written - served))

    def _check_caught_up(self) -> None:
        for node in self._damaged & set(self.driver.members):
            lacking = (self._started[node] & self._replicated()) - self.volumes.mounted_items(node)
            assert not lacking, f"the status is green, but member {node} lacks {sorted(lacking)}"

    def _follow_until_green(self) -> list[str]:
        """Return the remedies that were applied."""
        driver = self.driver
        done: list[str] = []
        for _ in range(_REPAIR_ROUNDS):
            # A member that exits while another one starts must not be restarted before its message is read.
            for node in [node for node in driver.members if not driver.running(node)]:
                self.start(node)
            if all(" format " in remedy for remedy in done):
                self._check_live({})
            assert driver.wait(lambda: self._has_exited() or self._accept_until_green() or bool(self._advice(done))), (
                f"the status stays red, and no message has a remedy that fits; done: {done}"
            )
            if not self._has_exited():
                # A running member's problem may pass by itself.
                driver.settle()
                if driver.green():
                    return done
            self._accept_losses()
            done.extend(self._follow(self._advice(done), again=_CONFLICT in done))
        raise AssertionError(f"the remedies do not help: {done}")

    def _accept_losses(self) -> None:
        if self._damaged and self.driver.accept_losses():
            self._destroyed.clear()

    def _accept_until_green(self) -> bool:
        if self.driver.green():
            return True
        self._accept_losses()
        return False

    def _has_exited(self) -> bool:
        return not all(map(self.driver.running, self.driver.members))

    def _advice(self, done: list[str]) -> dict[int, str]:
        """Return the remedy in each member's messages that fits what the operator has done."""
        advice = {}
        mistaken = self._damaged | self._forked
        may_recover = self.driver.may_lack_a_quorum(mistaken) and _RECOVER not in done
        for node in self.driver.members:
            text = self.driver.messages(node)
            if may_recover and re.search(self.driver.lost_quorum, text):
                advice[node] = _RECOVER
            for command in reversed(_COMMAND.findall(text)):
                if _GIVES_UP.match(command):
                    if _CONFLICT in text and mistaken:
                        advice[node] = f"{_CONFLICT}: {command}"
                    elif node in mistaken - {self._best}:
                        advice[node] = command
                elif _OFFLINE.match(command):
                    if node in mistaken and not _FOUNDS.search(command):
                        advice[node] = command
                # A restored directory may have the addresses from before a move.
                elif _CHANGES_MEMBERS.match(command) and (self._edited or (node in mistaken and " move " in command)):
                    advice[node] = command
        return advice

    def _follow(self, advice: dict[int, str], *, again: bool) -> list[str]:
        commands = {node: command for node, command in advice.items() if command != _RECOVER}
        if advice and not commands:
            self._recover()
            return [_RECOVER]
        conflicts = [command for command in commands.values() if command.startswith(_CONFLICT)]
        commands = {node: command for node, command in commands.items() if command not in conflicts}
        if conflicts and not commands:
            self._give_up(conflicts[0].partition(": ")[2], again=again)
            return [_CONFLICT]
        for node, command in commands.items():
            if _OFFLINE.match(command):
                self.stop(node)
                assert self.driver.run(command), f"`{command}` fails"
            else:
                self.driver.run(command)
        return list(commands.values())

    def _give_up(self, command: str, *, again: bool) -> None:
        """Run a command on all members of the second history at once. One that was only behind can be among them."""
        if again:
            self._forked = set(self.driver.members) - {self._best}
        for node in self.driver.members:
            self.stop(node)
        root = f"{self.driver.root}/"
        second = (self._damaged | self._forked) - {self._best}
        # The others have every acknowledged item and may have taken new writes, so a late member gives up its history.
        if self._liveness.late and not self._forked:
            second = self._liveness.late
        for node in sorted(second):
            self.driver.run(re.sub(rf"{re.escape(root)}\d+", f"{root}{node}", command))

    def _recover(self) -> None:
        for node in self.driver.members:
            self.stop(node)
        self.driver.recover(self._best)


class Observer(Operator):
    """Applies steps to the original's servers. It checks only that a repair brings back all data."""

    def _check(self) -> None:
        if self._is_sound():
            self._await_green()
        else:
            self.driver.settle()

    def _check_live(self, serving: dict[int, set[str]]) -> None:
        pass

    def _check_caught_up(self) -> None:
        pass
