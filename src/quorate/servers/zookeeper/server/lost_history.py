"""The checks and the remedies for a member whose directories lack a part of its history."""

import os
from shlex import quote

from quorate.errors import UsageError
from quorate.servers.consensus import superblock
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.recovery import INITIALIZE
from quorate.servers.zookeeper.persistence.store import Recovered
from quorate.servers.zookeeper.persistence.superblock import EVERYTHING

_MOUNT = "If a volume is not mounted, stop the member and mount it"
_CONTAINER = " (for a container, with `docker compose run --rm SERVICE` before it)"


def _remedy(config: MemberConfig, lost: int) -> str:
    if lost == EVERYTHING:
        marker = quote(os.path.join(config.data_dir, INITIALIZE))
        return f"{_MOUNT}. To begin with an empty database, stop the member and run `touch {marker}`{_CONTAINER}"
    file = quote(os.path.join(config.data_dir, superblock.FILE))
    return f"{_MOUNT}. To accept the loss instead, stop the member and run `rm {file}`{_CONTAINER}"


def _is_accepted(config: MemberConfig, recovered: Recovered) -> bool:
    """Return whether a power loss may explain the missing end of the log. With forceSync=no, that risk is accepted."""
    return not config.force_sync and bool(recovered.tail)


def awaited(config: MemberConfig, recovered: Recovered) -> int:
    """Return the lost zxid that this member waits for, or 0.

    If the abstaining members form a quorum, they may have had the only copies. This member then keeps abstaining until
    a candidate has reached this zxid.
    """
    return 0 if _is_accepted(config, recovered) or config.ensemble.voters == (config.my_id,) else recovered.lost


def describe(config: MemberConfig, lost: int) -> str:
    """Return why a member abstains, and the remedy. ``lost`` is ``Recovered.lost``."""
    if lost == EVERYTHING:
        state, condition = f"{config.data_dir} has no database, and db.autocreate is false", ""
    else:
        state = "this member's history is incomplete"
        condition = ", or all of them run" + (f" and one of them has zxid {lost:#x}" if lost else "")
    return (
        f"{state}: it does not vote until the other members have elected a leader{condition}. {_remedy(config, lost)}"
    )


def check_repairable(config: MemberConfig, recovered: Recovered) -> None:
    """Raise UsageError if the server lacks a part of its data and has no leader that could repair it."""
    if not config.standalone and config.ensemble.voters != (config.my_id,):
        return
    # A member that a reconfig has removed is not in the list, but still follows the leader.
    has_learners = len(config.ensemble.servers) > 1 or config.reconfig_enabled
    if recovered.lost == EVERYTHING:
        state = "there is no database, and db.autocreate is false"
    elif recovered.incomplete and has_learners:
        state = (
            "the history is incomplete, and no leader can repair it because this member is the only voter. Copy"
            " version-2 from the member with the highest zxid, if any"
        )
    elif recovered.unpaired and not _is_accepted(config, recovered):
        state = f"{config.data_log_dir} (dataLogDir) lacks the transactions that were written together with it"
    else:
        return
    raise UsageError(f"{config.data_dir}: {state}. {_remedy(config, recovered.lost)}")


def advice(config: MemberConfig) -> str:
    """Return the remedy for files that a member cannot start with."""
    if config.standalone or config.ensemble.voters == (config.my_id,):
        return "If a volume is not mounted or is the wrong one, mount the right one. Otherwise restore a backup"
    return (
        "If a volume is not mounted or is the wrong one, mount the right one. Otherwise run"
        f" `quorate rejoin zookeeper {quote(config.file)}`"
    )
