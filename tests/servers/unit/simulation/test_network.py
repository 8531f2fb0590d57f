"""The virtual network provides TCP's guarantees, and exercises the behavior that TCP leaves open."""

import pytest
from tests.servers.unit.simulation.worlds import PORT, TwoMachines

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.network import HIGH_WATER, KERNEL_BUFFER
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError

pytestmark = pytest.mark.slow


def blob(size: int) -> bytes:
    return bytes(i * 31 % 251 for i in range(size))


@pytest.mark.parametrize("seed", range(5))
def test_fragmented_data_arrives_complete_and_in_order(seed: int) -> None:
    world = TwoMachines(seed, split=0.7, loss=0.2)
    world.connected()
    data = blob(5000)
    for start in range(0, len(data), 50):
        world.write(data[start : start + 50])
    world.run()
    assert world.server.data == data
    assert world.server.pieces > 100


def test_connection_without_listener_is_refused() -> None:
    world = TwoMachines()
    world.connect()
    world.run()
    assert world.client.events == ["closed: connection refused"]


def test_connection_to_powered_off_machine_times_out() -> None:
    world = TwoMachines()
    world.two.powered = False
    world.connect(timeout=2500 * MILLISECOND)
    world.run(2400)
    assert world.client.events == []
    world.run(200)
    assert world.client.events == ["closed: no connection within 2500 ms"]


def test_duplicate_listener_is_rejected() -> None:
    world = TwoMachines()
    env = world.listen()
    with pytest.raises(UsageError, match=f"10.0.0.2:{PORT}: address already in use"):
        env.listen("", PORT, lambda: world.server)


def test_close_arrives_after_data() -> None:
    world = TwoMachines()
    world.connected()
    connection = world.client.connection
    assert connection is not None
    world.write(b"last words")
    connection.close()
    connection.write(b"nobody hears this")
    world.run()
    assert world.server.data == b"last words"
    assert world.server.events[-1] == "closed: closed by the peer"
    assert world.client.events[-1] == "closed: closed here"
    assert world.network.ends == []


def test_reset_delivers_an_arbitrary_prefix() -> None:
    lengths = set()
    for seed in range(40):
        world = TwoMachines(seed)
        world.connected()
        world.write(blob(100))
        world.write(blob(100))
        world.network.reset(world.end(world.client))
        world.run()
        assert (blob(100) * 2).startswith(world.server.data)
        lengths.add(len(world.server.data))
        for recorder in (world.client, world.server):
            assert recorder.events == ["connected", "closed: connection reset by peer"]
    assert {0, 100, 200} <= lengths
    assert any(length % 100 for length in lengths)


def test_write_after_reset_is_not_delivered() -> None:
    for seed in range(20):
        world = TwoMachines(seed)
        world.connected()
        world.write(blob(100))
        world.network.reset(world.end(world.client))
        world.write(blob(300)[100:])
        world.run()
        assert blob(100).startswith(world.server.data)


def test_blocked_direction_buffers_data() -> None:
    world = TwoMachines()
    world.connected()
    world.network.block(world.one, world.two)
    world.write(b"first")
    world.run()
    assert world.server.data == b""
    response = world.server.connection
    assert response is not None
    response.write(b"the other way is open")
    world.run()
    assert world.client.data == b"the other way is open"
    world.write(b" second")
    world.network.unblock(world.one, world.two)
    world.write(b" third")
    world.run()
    assert world.server.data == b"first second third"


def test_reset_drops_blocked_data() -> None:
    for seed in range(20):
        world = TwoMachines(seed)
        world.connected()
        world.network.block(world.one, world.two)
        world.write(b"first")
        world.run()
        world.write(b" second")
        world.network.reset(world.end(world.client))
        world.network.unblock(world.one, world.two)
        world.run()
        assert world.server.data == b""


def test_blocks_are_counted() -> None:
    world = TwoMachines()
    world.network.block(world.one, world.two)
    world.network.block(world.one, world.two)
    world.network.unblock(world.one, world.two)
    assert world.network.is_blocked(world.one, world.two)
    world.network.unblock(world.one, world.two)
    assert not world.network.is_blocked(world.one, world.two)


def test_connection_completes_after_partition_heals() -> None:
    world = TwoMachines()
    world.listen()
    world.network.block(world.two, world.one)
    world.connect(timeout=10 * SECOND)
    world.run(3000)
    assert world.client.events == world.server.events == []
    world.network.unblock(world.two, world.one)
    world.run(1500)
    assert world.client.events == world.server.events == ["connected"]


def test_a_killed_process_closes_its_connections() -> None:
    world = TwoMachines()
    world.connected()
    world.two.end(powered=True)
    world.run()
    assert world.client.events == ["connected", "closed: closed by the peer"]


def test_power_loss_is_noticed_only_after_restart() -> None:
    world = TwoMachines()
    world.connected()
    world.two.end(powered=False)
    world.write(b"into the void")
    world.run()
    assert world.client.events == ["connected"]
    world.listen()
    world.write(b"anybody?")
    world.run()
    assert world.client.events == ["connected", "closed: connection reset by peer"]
    assert world.server.data == b""


def test_paused_reader_causes_backpressure() -> None:
    world = TwoMachines()
    world.connected()
    reader = world.server.connection
    writer = world.client.connection
    assert reader is not None
    assert writer is not None
    reader.pause_reading()
    world.write(bytes(HIGH_WATER + KERNEL_BUFFER + 1))
    world.run()
    assert world.client.events == ["connected", "paused"]
    assert writer.queued() == HIGH_WATER + 1
    reader.resume_reading()
    world.two._call_ready()
    world.run()
    assert world.client.events == ["connected", "paused", "resumed"]
    assert writer.queued() == 0
    assert len(world.server.data) == HIGH_WATER + KERNEL_BUFFER + 1


def test_reader_sees_close_after_data() -> None:
    world = TwoMachines()
    world.connected()
    reader = world.server.connection
    writer = world.client.connection
    assert reader is not None
    assert writer is not None
    world.write(b"data")
    writer.close()
    world.run()
    assert world.server.data == b"data"
    assert world.server.events[-1] == "closed: closed by the peer"


class Files:
    """The client's machine has a disk with one file, ``f``."""

    def __init__(self, seed: int) -> None:
        self.world = world = TwoMachines(seed, split=0.5)
        world.connected()
        env = world.one.environment
        assert env is not None
        self.files = VirtualFiles(RandomStream(seed, "files"))
        self.files.get_or_create("f").write(0, blob(5000))
        self.disk = VirtualDisk(world.scheduler, RandomStream(seed, "disk"), self.files, MILLISECOND)
        self.disk.open(lambda call: world.one.enter(env, call))
        assert world.client.connection is not None
        self.connection = world.client.connection

    def send(self, offset: int, length: int) -> None:
        self.connection.send_file(self.disk.file("f"), offset, length)


@pytest.mark.parametrize("seed", range(5))
def test_send_file_is_ordered_with_writes(seed: int) -> None:
    files = Files(seed)
    files.connection.write(b"head")
    files.send(0, 5000)
    files.connection.write(b"between")
    files.send(10, 0)
    files.send(10, 20)
    files.connection.write(b"tail")
    files.connection.close()
    files.send(0, 1)
    files.world.run()
    server = files.world.server
    assert server.data == b"head" + blob(5000) + b"between" + blob(5000)[10:30] + b"tail"
    assert server.events[-1] == "closed: closed by the peer"


@pytest.mark.parametrize("what", ["too short", "unreadable", "closed here", "closed there"])
def test_failed_send_file_closes_the_connection(what: str) -> None:
    files = Files(1)
    files.send(0, 5000)
    files.connection.write(b"tail")
    if what == "too short":
        files.files.file("f").resize(4999)
    elif what == "unreadable":
        files.files.reads_to_fail = 1
    elif what == "closed here":
        files.connection.abort()
    else:
        assert files.world.server.connection is not None
        files.world.server.connection.abort()
    files.world.run()
    for recorder in (files.world.client, files.world.server):
        assert [event.partition(":")[0] for event in recorder.events] == ["connected", "closed"]
    if what != "closed there":
        assert files.world.server.data == b""
    assert not files.world.failures
    assert files.world.network.ends == []


def test_send_file_respects_backpressure() -> None:
    files = Files(1)
    reader = files.world.server.connection
    assert reader is not None
    files.files.file("f").extend(2 * HIGH_WATER)
    reader.pause_reading()
    files.send(0, 2 * HIGH_WATER)
    files.world.run()
    assert files.world.client.events == ["connected", "paused"]
    reader.resume_reading()
    files.world.two._call_ready()
    files.world.run()
    assert files.world.client.events == ["connected", "paused", "resumed"]


def test_latency_is_determined_by_the_seed() -> None:
    def run(seed: int) -> tuple[int, list[tuple[int, str]]]:
        world = TwoMachines(seed, split=0.5)
        world.connected()
        for _ in range(20):
            world.write(blob(64))
        world.run()
        events = world.trace.events
        assert events is not None
        return world.trace.digest, [(event.time, event.kind) for event in events]

    assert run(3) == run(3)
    assert run(3)[0] != run(4)[0]
    assert run(3)[1][-1][0] < 60 * SECOND
