"""The ``sentinel agreement`` line."""

from pathlib import Path

import pytest

from quorate.errors import ConfigError
from quorate.servers.consensus.paxos.messages import Kind, PaxosEntry
from quorate.servers.sentinel.config.agreement_state import COMMAND, AgreementState, Snapshot
from quorate.servers.sentinel.config.file import load
from quorate.servers.sentinel.monitor.agreement.replica import voter_of

ID = "a" * 40
ENTRIES = (PaxosEntry(Kind.NOOP, b""), PaxosEntry(Kind.COMMAND, COMMAND.pack(2, 9) + b"next"))
STATE = AgreementState(ID, 7, 8, Snapshot(5, (voter_of(ID, 8),), 2, b"value"), 0x30009, 0x20009, ENTRIES)
MONITOR = "sentinel monitor m 127.0.0.1 6379 2\n"


def test_the_state_survives_a_rewrite_and_leaves_no_line_behind(tmp_path: Path) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text(MONITOR)
    file = load(str(path))
    file.config.masters["m"].agreement = STATE
    path.write_text(file.render(file.config))
    assert load(str(path)).config.masters["m"].agreement == STATE
    file.config.masters["m"].agreement = None
    assert "agreement" not in file.render(file.config)


@pytest.mark.parametrize("text", ["AAAA", "?", STATE.encode()[:-8], STATE.encode().replace("YWFh", "YWFi", 1)])
def test_a_damaged_state_is_refused(tmp_path: Path, text: str) -> None:
    path = tmp_path / "sentinel.conf"
    path.write_text(f"{MONITOR}sentinel agreement m {text}\n")
    with pytest.raises(ConfigError, match=r"sentinel.conf:2: sentinel agreement: .* unreadable .* Remove this line"):
        load(str(path))
