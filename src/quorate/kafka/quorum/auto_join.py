"""Adds a new controller to the quorum of a running cluster (``controller.quorum.auto.join.enable``, KIP-853).

If the quorum has a voter with the same node id that is not running, this node replaces it. That voter has lost its disk
or its machine.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.kafka.controller.metadata_fetch import TOPIC
from quorate.kafka.metadata.interfaces import ControllerClient
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.kafka.timings import CONTROLLER_TIMEOUT, ERROR_BACKOFF

log = getLogger(__name__)


class AutoJoiner:
    """Sends ``request``, this node's AddRaftVoter, whenever ``joined()`` says that the node is not a voter."""

    def __init__(
        self, env: Environment, controllers: ControllerClient, request: Message, joined: Callable[[], bool]
    ) -> None:
        self._env = env
        self._controllers = controllers
        self._request = request
        self._joined = joined
        self._last_failure: str | None = None
        """The last failure, so that it is not logged repeatedly."""
        self._timer: Timer | None = None

    def start(self) -> None:
        self._timer = None
        if self._joined():
            # Keep checking. The node may have been removed while it was down, and learn of that only later.
            self._retry(None)
        else:
            self._send(Api.ADD_RAFT_VOTER, self._request, self._added)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _send(self, api: Api, message: Message, then: Callable[[Message], None]) -> None:
        def on_response(response: Message | KafkaError) -> None:
            if isinstance(response, KafkaError):
                self._retry(str(response))
            else:
                then(response)

        self._controllers.request(api, message, on_response, CONTROLLER_TIMEOUT)

    def _retry(self, reason: str | None) -> None:
        if reason and reason != self._last_failure:
            log.warning("this node has not joined the controller quorum yet: %s", reason)
        self._last_failure = reason
        self._timer = self._env.call_at(self._env.now() + ERROR_BACKOFF, self.start)

    def _added(self, response: Message) -> None:
        code = response["error_code"]
        if code == ErrorCode.DUPLICATE_VOTER:
            topics = [{"topic_name": TOPIC, "partitions": [{"partition_index": 0}]}]
            self._send(Api.DESCRIBE_QUORUM, {"topics": topics}, self._described)
        else:
            self._retry(response["error_message"] or ErrorCode(code).name if code else None)

    def _described(self, response: Message) -> None:
        node = self._request["voter_id"]
        rows = response["topics"][0]["partitions"][0]["current_voters"] if response["topics"] else []
        row = next((row for row in rows if row["replica_id"] == node), None)
        if row is None:
            self._retry(None)
        elif row["last_fetch_timestamp"] >= 0:
            self._retry(f"another controller with node.id {node} is running")
        else:
            request = {
                "cluster_id": self._request["cluster_id"],
                "voter_id": node,
                "voter_directory_id": row["replica_directory_id"],
            }
            self._send(Api.REMOVE_RAFT_VOTER, request, self._removed)

    def _removed(self, response: Message) -> None:
        if response["error_code"]:
            self._retry(response["error_message"] or ErrorCode(response["error_code"]).name)
        else:
            log.info("removed the previous controller with this node.id from the quorum")
            self.start()
