"""A member whose list has lost lines does not start on its ensemble's data, until ``quorate member force``."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import (
    Change,
    DynamicEnsemble,
    absent_server,
    dynamic_files,
    has_logged,
    read_config,
    server_line,
    server_lines,
    session,
    set_members,
)
from tests.servers.compat.zookeeper.mixed_ensemble import exists, start, write
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.zookeeper.persistence.member_list_file import PATH
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE, Op

pytestmark = pytest.mark.slow

FAST = {"tickTime": "500", "syncLimit": "120", "initLimit": "120", "preAllocSize": "64"}


def wait_recorded(member: Member, voters: int) -> None:
    """Wait for the record of the list, which is written in the background."""
    file = member.folder / PATH
    wait_until(
        lambda: file.exists() and file.read_bytes().count(b":participant") == voters, TIMEOUT_S, "it is recorded"
    )


def assert_refused(member: Member, phrase: str) -> None:
    def files() -> dict[Path, bytes]:
        return {
            path: path.read_bytes() for path in member.folder.rglob("*") if path.is_file() and "lock" not in path.name
        }

    before, logged = files(), len(member.process.output())
    member.start()
    wait_until(lambda: not member.process.alive or bool(member.mode), TIMEOUT_S, "the member exits or serves")
    assert member.stop() == 2
    assert phrase in member.process.output()[logged:]
    assert files() == before


def force(*arguments: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "quorate", "member", "force", *map(str, arguments)]
    return subprocess.run(command, env={**os.environ, **variables}, capture_output=True, text=True, check=False)


def dynamic_file(member: Member) -> Path:
    return Path(re.findall("^dynamicConfigFile=(.*)", member.config.read_text(), re.MULTILINE)[0])


def test_damaged_dynamic_file(tmp_path: Path) -> None:
    with closing(DynamicEnsemble(dict.fromkeys((1, 2, 3), OURS), tmp_path, FAST)) as ensemble:
        one, two, three = ensemble.members
        ensemble.found(one, two, three)
        ensemble.settle()
        write(one, "/before", 1)
        wait_recorded(one, 3)
        one.stop()
        file = dynamic_file(one)
        whole = file.read_text()
        file.unlink()
        assert_refused(one, f"{file}: cannot be read")
        for text, found in (
            ("", "makes this a standalone server"),
            (server_lines(one, two).replace(",", "\n"), "has voters 1, 2 ("),
            (server_line(one), "has voters 1 ("),
        ):
            file.write_text(text)
            assert_refused(one, f"{file} {found}")
        refused = force(one.config)
        assert (refused.returncode, "member 2 runs at" in refused.stderr) == (2, True), refused.stderr

        file.write_text(whole)
        start(one)
        assert "in use" in force(one.config).stderr
        for member in (one, two, three):
            member.kill()
        dynamic_file(one).write_text(server_line(one))
        assert "starts with voters 1 (" in force(one.config).stdout
        start(one)
        assert exists(one, "/before")
        write(one, "/after", 1)


def test_forcing_replaces_an_unfinished_reconfig(tmp_path: Path) -> None:
    with closing(DynamicEnsemble(dict.fromkeys((1, 2, 3), OURS), tmp_path, FAST)) as ensemble:
        ensemble.found(*ensemble.members)
        ensemble.settle()
        survivor = ensemble.leader()
        write(survivor, "/before", 1)
        wait_recorded(survivor, 3)
        lost = [member for member in ensemble.members if member is not survivor]
        with suppress(OSError), session(survivor, super_user=True) as operator:
            for member in lost:
                member.pause()
            operator.send(Op.RECONFIG, Change(joining=absent_server(4, "observer")).body)
            wait_until(lambda: has_logged(survivor, CONFIG_NODE.encode()), TIMEOUT_S, "the reconfig is logged")
            for member in (survivor, *lost):
                member.kill()
        dynamic_file(survivor).write_text(server_line(survivor))
        assert_refused(survivor, "quorate member force")
        assert force(survivor.config).returncode == 0
        assert "next" not in dynamic_files(survivor)
        for path in ("/after", "/again"):
            start(survivor)
            write(survivor, path, 1)
            assert exists(survivor, "/before")
            assert len(read_config(survivor).lines) == 1
            survivor.stop()


def test_static_list_shrinks_by_a_rolling_restart_but_not_to_one_member(tmp_path: Path) -> None:
    with Ensemble([OURS] * 3, tmp_path, FAST) as ensemble:
        one, two, three = ensemble.members
        write(one, "/before", 1)
        three.stop()
        for member in (one, two):
            member.stop()
            set_members(member, [server_line(one), server_line(two)])
            start(member)
        wait_recorded(one, 2)
        one.stop()
        two.stop()
        for lines, found in (
            ([], "makes this a standalone server"),
            ([server_line(one)], "makes this a standalone server"),
            ([server_line(one), "standaloneEnabled=false"], "has voters 1 ("),
        ):
            set_members(one, lines)
            assert_refused(one, f"{one.config} {found}")
        set_members(one, ["standaloneEnabled=true"])
        forced = force(ZOO_DATA_DIR=str(one.folder), ZOO_DATA_LOG_DIR=str(one.folder))
        assert "starts as a standalone server" in forced.stdout, forced.stderr
        start(one)
        assert (one.mode, exists(one, "/before")) == ("standalone", True)


def snapshot_with_list(member: Member) -> Path | None:
    return next(
        (path for path in member.folder.glob("version-2/snapshot.*") if b"server.1=" in path.read_bytes()), None
    )


def test_standalone_server_starts_on_a_copy_of_an_ensembles_snapshot(tmp_path: Path) -> None:
    """That is Apache's way to restore a backup."""
    with Ensemble([OURS] * 2, tmp_path / "ensemble", {**FAST, "snapCount": "2"}) as ensemble:
        member = ensemble.member(1)
        write(member, "/before", 5)
        wait_until(lambda: snapshot_with_list(member) is not None, TIMEOUT_S, "a snapshot")
    with closing(Ensemble([OURS], tmp_path / "copy", FAST)) as copy:
        server = copy.member(1)
        (server.folder / "version-2").mkdir()
        shutil.copy(str(snapshot_with_list(member)), server.folder / "version-2")
        for _ in range(2):
            start(server)
            wait_recorded(server, 0)
            server.stop()


@pytest.mark.soak
def test_data_that_apache_has_used(tmp_path: Path) -> None:
    """Apache's members shrink the ensemble, which Quorate's record does not show."""
    with Ensemble([OURS] * 5, tmp_path, {**FAST, "snapCount": "2"}) as ensemble:
        one, *_ = kept = ensemble.members[:3]
        write(one, "/before", 1)
        wait_recorded(one, 5)
        ensemble.close()
        for kind in (THEIRS, OURS):
            for member in kept:
                ensemble.replace(member, kind)
                set_members(member, [server_line(listed) for listed in kept])
            start(*kept)
            write(one, f"/{kind}", 9)
            ensemble.close()
            if kind == THEIRS:
                ensemble.replace(two := kept[1], OURS)
                (two.folder / PATH).unlink()
                set_members(two, [])
                assert_refused(two, "makes this a standalone server")


@pytest.mark.soak
def test_ensemble_that_apache_has_grown_from_one_member(tmp_path: Path) -> None:
    with closing(Ensemble([OURS, THEIRS, THEIRS], tmp_path, {**FAST, "snapCount": "2"})) as ensemble:
        one, two, three = ensemble.members
        set_members(one, [server_line(one), "standaloneEnabled=false"])
        start(one)
        write(one, "/alone", 1)
        wait_recorded(one, 1)
        one.stop()
        ensemble.replace(one, THEIRS)
        set_members(one, [server_line(member) for member in ensemble.members])
        start(one, two)
        start(three)
        # Apache's leader keeps the list of its last snapshot, so the member returns as a follower.
        one.stop()
        wait_until(lambda: "leader" in (two.mode, three.mode), TIMEOUT_S, "another leader")
        start(one)
        write(one, "/grown", 9)
        ensemble.close()
        ensemble.replace(one, OURS)
        set_members(one, [server_line(one), "standaloneEnabled=false"])
        assert_refused(one, "belongs to an ensemble with voters 1, 2, 3")
