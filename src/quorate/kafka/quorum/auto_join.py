"""A controller that is new to a running cluster has itself made a member (``controller.quorum.auto.join.enable``).

If the cluster has a controller of the same number that does not run, this one takes its place: its disk was lost, or its machine.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.kafka.controller.metadata_fetch import TOPIC
from quorate.kafka.metadata.interfaces import ControllerClient
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

log = getLogger(__name__)

_TIMEOUT = 30_000 * MILLISECOND
_PAUSE = 1_000 * MILLISECOND


class Joiner:
    """``request``: AddRaftVoter for this node. ``joined()``: whether it is a member."""

    def __init__(
        self, env: Environment, controllers: ControllerClient, request: Message, joined: Callable[[], bool]
    ) -> None:
        self._env = env
        self._controllers = controllers
        self._request = request
        self._joined = joined
        self._said = ""
        """The last failure, which is not repeated in the log."""
        self._timer: Timer | None = None

    def start(self) -> None:
        self._timer = None
        if self._joined():
            # it may be removed while it is down, and learn of that later
            self._again("")
        else:
            self._ask(Api.ADD_RAFT_VOTER, self._request, self._added)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _ask(self, api: Api, message: Message, then: Callable[[Message], None]) -> None:
        def answered(answer: Message | KafkaError) -> None:
            if isinstance(answer, KafkaError):
                self._again(str(answer))
            else:
                then(answer)

        self._controllers.request(api, message, answered, _TIMEOUT)

    def _again(self, why: str) -> None:
        if why and why != self._said:
            log.warning("this node is no controller yet: %s", why)
        self._said = why
        self._timer = self._env.call_at(self._env.now() + _PAUSE, self.start)

    def _added(self, answer: Message) -> None:
        code = answer["error_code"]
        if code == ErrorCode.DUPLICATE_VOTER:
            topics = [{"topic_name": TOPIC, "partitions": [{"partition_index": 0}]}]
            self._ask(Api.DESCRIBE_QUORUM, {"topics": topics}, self._described)
        else:
            self._again(answer["error_message"] or ErrorCode(code).name if code else "")

    def _described(self, answer: Message) -> None:
        node = self._request["voter_id"]
        rows = answer["topics"][0]["partitions"][0]["current_voters"] if answer["topics"] else []
        row = next((row for row in rows if row["replica_id"] == node), None)
        if row is None:
            self._again("")
        elif row["last_fetch_timestamp"] >= 0:
            self._again(f"another controller with node.id {node} is running")
        else:
            request = {
                "cluster_id": self._request["cluster_id"],
                "voter_id": node,
                "voter_directory_id": row["replica_directory_id"],
            }
            self._ask(Api.REMOVE_RAFT_VOTER, request, self._removed)

    def _removed(self, answer: Message) -> None:
        if answer["error_code"]:
            self._again(answer["error_message"] or ErrorCode(answer["error_code"]).name)
        else:
            log.info("the controller that had this number before is removed")
            self.start()
