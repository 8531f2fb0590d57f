"""Places the replicas of new partitions evenly over the racks, and over the brokers of each rack.

The rules are those of Kafka's ``StripedReplicaPlacer``. A partition's replicas go round-robin through the racks, and
through the brokers of each rack. Both starting points advance by one with every partition. A fenced broker gets
replicas only after the unfenced brokers of its rack, and is never the initial leader. After every broker has been a
leader once, the order is shuffled.

A broker in a controlled shutdown counts as fenced, which it will be in a moment. Kafka skips it until then, and so
refuses a topic that needs all brokers at each step of a rolling restart.
"""

from collections.abc import Iterable
from random import Random

from quorate.servers.kafka.metadata.image import BrokerRegistration
from quorate.servers.kafka.protocol import ErrorCode, KafkaError


class _BrokerList:
    """A round-robin list of brokers. Each is used once per partition, and the next partition starts one further."""

    def __init__(self) -> None:
        self._brokers: list[int] = []
        self._offset = 0
        self._taken = 0
        self._round = 0

    def add(self, broker: int) -> None:
        self._brokers.append(broker)

    def begin(self, random: Random) -> None:
        self._brokers.sort()
        if self._brokers:
            self._offset = random.randrange(len(self._brokers))

    def shuffle(self, random: Random) -> None:
        random.shuffle(self._brokers)

    def next(self, round_: int) -> int | None:
        count = len(self._brokers)
        if not count:
            return None
        if self._round != round_:
            self._round, self._taken = round_, 0
            self._offset = (self._offset + 1) % count
        if self._taken == count:
            return None
        self._taken += 1
        return self._brokers[(self._offset + self._taken - 1) % count]


class _Rack:
    def __init__(self) -> None:
        self.fenced = _BrokerList()
        self.unfenced = _BrokerList()

    def next(self, round_: int) -> int | None:
        found = self.unfenced.next(round_)
        return self.fenced.next(round_) if found is None else found


class StripedReplicaPlacer:
    """Places the partitions of one request."""

    def __init__(self, brokers: Iterable[BrokerRegistration], random: Random) -> None:
        """Start from all registered ``brokers``, skipping those that have all directories cordoned."""
        self._random = random
        self._racks: dict[str, _Rack] = {}
        self._usable = 0
        self._unfenced = 0
        for broker in brokers:
            if broker.cordoned and set(broker.directories) <= set(broker.cordoned):
                continue
            rack = self._racks.setdefault(broker.rack or "", _Rack())
            (rack.unfenced if broker.active else rack.fenced).add(broker.id)
            self._usable += 1
            self._unfenced += broker.active
        for rack in self._racks.values():
            rack.fenced.begin(random)
            rack.unfenced.begin(random)
        self._order = sorted(self._racks)
        self._offset = random.randrange(len(self._order)) if self._order else 0
        self._round = 0

    def choose_replicas(self, replicas: int) -> tuple[int, ...]:
        """Return the replicas of the next partition, with its initial leader first.

        Raises:
            KafkaError: INVALID_REPLICATION_FACTOR if there are too few brokers, or all are fenced.
        """
        if replicas > self._usable:
            raise KafkaError(
                ErrorCode.INVALID_REPLICATION_FACTOR,
                f"The target replication factor of {replicas} cannot be reached because only {self._usable} "
                "broker(s) are registered "
                "or some brokers have all their log directories cordoned.",
            )
        if not self._unfenced:
            raise KafkaError(ErrorCode.INVALID_REPLICATION_FACTOR, "All brokers are currently fenced.")
        if self._round and self._round % self._unfenced == 0 and self._unfenced > 1:
            self._random.shuffle(self._order)
            for rack in self._racks.values():
                rack.fenced.shuffle(self._random)
                rack.unfenced.shuffle(self._random)
        racks = [self._racks[name] for name in self._order]
        racks = racks[self._offset % len(racks) :] + racks[: self._offset % len(racks)]
        found: list[int] = []
        for leads in racks:
            leader = leads.unfenced.next(self._round)
            if leader is not None:
                found.append(leader)
                break
        turn, passed = 0, False
        while len(found) < replicas:
            rack = racks[turn % len(racks)]
            turn += 1
            if rack is leads and not passed:
                # This rack has already supplied the leader.
                passed = True
                continue
            broker = rack.next(self._round)
            if broker is not None:
                found.append(broker)
        self._round += 1
        self._offset += 1
        return tuple(found)
