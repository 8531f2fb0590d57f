"""A kept folder of ``quorate up`` with Kafka, three Redis servers and their sentinels."""

import os
import re
import resource
import shutil
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import confluent_kafka
import psutil
import redis
from tests.support.processes import free_row, wait_until
from tests.support.random_operator.deployment import Deployment
from tests.support.random_operator.model import Step
from tests.support.random_operator.system import Process, System

from quorate.cluster import messages
from quorate.cluster.control_client import ControlClient
from quorate.cluster.data_dir import PORTS_SPANNED

_NODES = (1, 2, 3)
_EVERY_START = (
    "--services=kafka=1,sentinel=3",
    "--set=kafka.log.initial.task.delay.ms=0",
    "--set=kafka.log.retention.check.interval.ms=100",
)
_RECORD_AGE_S = 9 * 86_400
"""More than Kafka's default retention."""
_ATTEMPT_S = 5


class UpFolder(Deployment):
    """Only the first start turns off Kafka's retention. A Redis write is acknowledged once all servers have it."""

    def __init__(self, root: Path, system: System) -> None:
        super().__init__(root, system)
        self._folder = root / "data"
        self._process: Process | None = None
        self._full = False

    def found(self) -> None:
        self._start("--set=kafka.log.retention.ms=-1", f"--port-base={free_row(PORTS_SPANNED)}")

    def _start(self, *options: str) -> None:
        log = self.root / f"up-{len(self.steps)}.log"
        command = ["quorate", "up", f"--data-dir={self._folder}", f"--with-parent={os.getpid()}", *_EVERY_START]
        process = self._process = self.system.spawn([*command, *options], log)
        self._full = False
        wait_until(lambda: "\nready\n" in log.read_text() or process.poll() is not None, self.system.timeout_s, "ready")
        if refusal := re.search(r"These folders have data: (.*)\. Keep", log.read_text()):
            # Each server has all acknowledged writes.
            for folder in refusal[1].split(", ")[1:]:
                shutil.rmtree(folder)
            log.unlink()
            self._start(*options)
        else:
            assert process.poll() is None, log.read_text()

    def close(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait(self.system.timeout_s)

    def possible(self) -> list[Step]:
        steps = [Step(kind, node) for kind in ("wipe", "wipe_with_sentinels", "lose") for node in _NODES]
        return [*steps, *map(Step, ("restart", "failover", "free" if self._full else "fill"))]

    def _control(self, command: messages.Command) -> None:
        with closing(ControlClient(str(self._folder))) as control:
            control.send(command)

    def _members(self, service: str) -> list[messages.MemberStatus]:
        with closing(ControlClient(str(self._folder))) as control:
            return control.members(service)

    def settled(self) -> bool:
        done = self.system.run(["quorate", "status", f"--data-dir={self._folder}"])
        if self._full:
            return done.returncode == 1 and "cannot write its file" in done.stdout and "no failover" not in done.stdout
        return done.returncode == 0

    def _master(self) -> int:
        """Return the port that all sentinels name, or 0. Before they know each other, they cannot fail over."""
        ports = set()
        for row in self._members("sentinel"):
            with redis.Redis("127.0.0.1", row.ports["client"], protocol=2) as sentinel:
                view: Any = sentinel.sentinel_masters()
            ports.add(view["mymaster"]["port"] if view["mymaster"]["num-other-sentinels"] == len(_NODES) - 1 else 0)
        return int(ports.pop()) if len(ports) == 1 else 0

    def _kafka(self) -> dict[str, Any]:
        return {"bootstrap.servers": self._members("kafka")[0].address, "log_level": 0}

    def put(self, item: str) -> bool:
        if not (port := self._master()):
            return False
        errors: list[object] = []
        with suppress(redis.RedisError), redis.Redis("127.0.0.1", port) as master:
            if master.set(item, 1) and master.wait(len(_NODES) - 1, 1000) == len(_NODES) - 1:
                producer, old_ms = confluent_kafka.Producer(self._kafka()), int(time.time() - _RECORD_AGE_S) * 1000
                producer.produce("items", item, timestamp=old_ms, on_delivery=lambda error, _: errors.append(error))
                producer.flush(_ATTEMPT_S)
        return errors == [None]

    def served(self) -> set[str]:
        records = set()
        options = {"group.id": f"reader-{time.time_ns()}", "auto.offset.reset": "earliest", "fetch.wait.max.ms": 10}
        with closing(confluent_kafka.Consumer(self._kafka() | options | {"enable.partition.eof": True})) as consumer:
            consumer.subscribe(["items"])
            while (message := consumer.poll(_ATTEMPT_S)) is not None and not message.error():
                records.add((message.value() or b"").decode())
        with suppress(redis.RedisError), redis.Redis("127.0.0.1", self._master()) as master:
            return set(filter(master.exists, records))
        return set()

    def _limit_files(self, size: int) -> None:
        for row in self._members("sentinel"):
            psutil.Process(row.pid).rlimit(resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))
        self._full = not size

    # ---- Steps

    def restart(self, *deleted: str) -> None:
        self.close()
        for name in deleted:
            shutil.rmtree(self._folder / name)
        self._start()

    def wipe(self, node: int) -> None:
        self.restart(f"redis/{node}")

    def wipe_with_sentinels(self, node: int) -> None:
        self.restart(f"redis/{node}", "sentinel")

    def lose(self, node: int) -> None:
        """Delete a Redis server's folder while the others run, and let the supervisor start it again at once."""
        self._control(messages.Kill(f"redis/{node}"))
        shutil.rmtree(self._folder / f"redis/{node}")
        self._control(messages.Start(f"redis/{node}"))

    def failover(self) -> None:
        """Kill the master, and start it again once it has been replaced."""
        old = self._master()
        (name,) = [row.name for row in self._members("redis") if row.ports["server"] == old]
        self._control(messages.Kill(name))
        wait_until(lambda: self._master() not in (0, old), self.system.timeout_s, "the sentinels fail over")
        self._control(messages.Start(name))

    def fill(self) -> None:
        """Let no sentinel write another byte to a file."""
        self._limit_files(0)

    def free(self) -> None:
        self._limit_files(resource.RLIM_INFINITY)
