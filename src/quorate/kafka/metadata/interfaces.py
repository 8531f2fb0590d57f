"""This process's copy of the cluster's metadata, and the way to the controller that leads.

``quorate.kafka.quorum.member`` makes it on a node that is a controller; ``quorate.kafka.quorum.observer`` on one that is only a broker.
"""

from collections.abc import Callable
from typing import Protocol

from quorate.kafka.metadata.image import MetadataImage, MetadataListener
from quorate.kafka.protocol.apis import Api
from quorate.kafka.protocol.errors import KafkaError
from quorate.kafka.protocol.messages import Message

ResponseCallback = Callable[[Message | KafkaError], None]


class ControllerClient(Protocol):
    """The way to the leading controller, here or over the network. ``moved`` is called when the connection to it ended: it may take this node for dead."""

    moved: Callable[[], None]

    def request(self, api: Api, message: Message, callback: ResponseCallback, timeout: int) -> None:
        """Ask the leading controller, and ask again when the lead moves, for ``timeout`` nanoseconds. ``callback`` is called once, on the loop, never within this call.

        A request that changes something may have been carried out twice when the lead moved in between: then the answer is that of the second time (a topic
        that exists already). Errors that the answer itself has room for come in the answer; REQUEST_TIMED_OUT and NOT_CONTROLLER come as a KafkaError.
        """


class MetadataSource(Protocol):
    image: MetadataImage
    """Always the same object."""

    @property
    def controllers(self) -> ControllerClient: ...

    @property
    def leader(self) -> int:
        """The node that leads the controllers, as far as is known; -1 without one."""

    def suspects(self, broker: int) -> bool:
        """Whether that broker may just have died, which will soon be certain. A client that is told of no leader asks again soon; one that is sent to a dead leader tries for a second."""

    def listen(self, listener: MetadataListener) -> None:
        """From now on it is told of changes; first, later and once, of everything that is there (``Delta.everything``). Listeners are told in the order they came."""

    def start(self) -> None:
        """Raises UsageError if a port is unavailable."""

    def stop(self) -> None: ...
