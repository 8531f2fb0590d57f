"""The interfaces to this process's copy of the cluster metadata, and to the active controller.

``kafka.quorum.member`` implements them on a controller, and ``kafka.quorum.observer`` on a broker-only node.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from quorate.common.health import Health
from quorate.servers.kafka.metadata.image import MetadataImage, MetadataListener
from quorate.servers.kafka.metadata.position import MetadataPosition
from quorate.servers.kafka.protocol.apis import Api
from quorate.servers.kafka.protocol.errors import KafkaError
from quorate.servers.kafka.protocol.messages import Message

ResponseCallback = Callable[[Message | KafkaError], None]


class ClientIdentity(NamedTuple):
    """The principal and the IP address to which ACLs are applied."""

    principal: str
    host: str


class ControllerClient(Protocol):
    """The client of the active controller, which may be local or remote.

    ``moved`` is called when the connection to the controller has closed. The controller may then consider this node
    dead.
    """

    moved: Callable[[], None]

    def request(
        self, api: Api, message: Message, callback: ResponseCallback, timeout: int, client: ClientIdentity | None = None
    ) -> None:
        """Send a request to the active controller, and retry after leader changes for ``timeout`` nanoseconds.

        ``callback`` is called once, on the event loop, and never from within this call. After a leader change, a write
        may have been executed twice. The response is then that of the second attempt, for example that the topic
        already exists. An error is reported in the response if the response has a field for it. REQUEST_TIMED_OUT and
        NOT_CONTROLLER are passed to ``callback`` as a KafkaError.

        ``client`` is the sender of a request that is being forwarded. Without it, the rights of this node apply.
        """


class MetadataSource(Protocol):
    """The source of this process's metadata image."""

    image: MetadataImage
    """The image, which is always the same object."""

    @property
    def position(self) -> MetadataPosition:
        """The position of the image in the metadata log."""

    @property
    def controllers(self) -> ControllerClient: ...

    @property
    def leader(self) -> int:
        """The id of the active controller as far as this node knows, or -1."""

    @property
    def problem(self) -> str | None:
        """The reason why the image may be outdated, with the remedy, or None."""

    def health(self) -> Health:
        """Return the part of the node's health report that concerns the controllers."""

    def suspects(self, broker: int) -> bool:
        """Return whether the broker is suspected to have just died. The suspicion lasts only briefly.

        Metadata responses do not name a suspected broker as a leader. A client that gets no leader retries soon,
        whereas one that is sent to a dead leader keeps trying for a second.
        """

    def listen(self, listener: MetadataListener) -> None:
        """Register a listener. Listeners are notified in registration order.

        Its first notification comes after this call, and covers the whole image (``MetadataDelta.is_snapshot``).
        """

    def start(self) -> None:
        """Start to follow the metadata log. Raises UsageError if a port is unavailable."""

    def stop(self) -> None: ...
