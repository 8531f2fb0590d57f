"""The invalid messages of a faulty sentinel (see ``lab.simulation.engine.byzantine``): hellos, vote requests and votes.

They carry the sentinel's own run id, and use its own links. Their epochs are absurd, negative, long past or far ahead.
An epoch that is only far ahead is accepted, and the sentinels continue from it. The faulty sentinel never announces a
configuration with a plausible new epoch, because every sentinel must adopt such a configuration.
"""

from typing import Final

from lab.simulation.engine.byzantine import ABSURD_64
from lab.simulation.engine.scheduler import RandomStream
from quorate.servers.sentinel.monitor.instances import Master
from quorate.servers.sentinel.monitor.links import CHANNEL
from quorate.servers.sentinel.monitor.monitor import Monitor

_JUMP: Final = 1 << 32
"""The largest number of epochs by which the faulty sentinel claims to be ahead."""
_INVALID: Final = (*ABSURD_64, 1 << 64, -1)
_UNUSED_ADDRESS: Final = "10.0.1.98,6379"
"""No server has this address."""


def send_invalid(stream: RandomStream, monitor: Monitor, master: Master) -> None:
    """Send one invalid message to another sentinel, whether or not the master is down."""
    if not master.sentinels:
        return
    link = stream.choice(list(master.sentinels.values())).link
    config = monitor.config
    epoch = stream.choice((*_INVALID, 0, config.current_epoch + stream.log_uniform(1, _JUMP)))
    if stream.chance(0.5):
        link.send(
            None, "SENTINEL", "is-master-down-by-addr", master.current.ip, master.current.port, epoch, config.my_id
        )
        return
    config_epoch = stream.choice(_INVALID) if stream.chance(0.5) else 0
    hello = f"{link.local_address},{config.port},{config.my_id},{epoch},{master.name},{_UNUSED_ADDRESS},{config_epoch}"
    link.send(None, "PUBLISH", CHANNEL, hello[: stream.between(0, hello.rindex(","))] if stream.chance(0.2) else hello)


def corrupt_vote(stream: RandomStream, my_id: str, leader: str, epoch: int) -> tuple[str, int]:
    """Return the vote that the faulty sentinel reports instead of its real one."""
    return (stream.choice((leader, my_id)), stream.choice(ABSURD_64)) if stream.chance(0.5) else (leader, epoch)
