"""The disks of one member: one directory for everything, or separate log and data directories, as zoo.cfg allows."""

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import BitFlip, VirtualFiles
from lab.simulation.engine.disk.volumes import SuperblockVolumes
from lab.simulation.engine.machine import Machine
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.world import World
from quorate.errors import QuorateError
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.persistence.txn_log import FOLDER, LOG_PREFIX, SNAPSHOT_PREFIX, zxid_of


class MemberDisks(SuperblockVolumes):
    """The log disk and the data disk. ``trusted`` is False while a file may contain a flipped bit.

    With ``configured``, a third disk holds zoo.cfg. It has all faults except wipes and bit flips.
    """

    def __init__(self, world: World, sid: int, machine: Machine, configured: bool) -> None:
        options = world.options
        count = 2 if options["two_disks"] else 1
        files = [VirtualFiles(RandomStream(world.seed, f"volume {number} of {sid}")) for number in range(count)]
        disks = [
            VirtualDisk(
                world.scheduler,
                RandomStream(world.seed, f"{name} disk of {sid}"),
                files[number % count],
                options["disk_latency"],
            )
            for number, name in enumerate(("log", "data"))
        ]
        self._data_files = files[:]
        if configured:
            stream = RandomStream(world.seed, f"configuration disk of {sid}")
            files.append(VirtualFiles(stream))
            disks.append(VirtualDisk(world.scheduler, stream, files[-1], options["disk_latency"]))
        super().__init__(machine, files, disks, world.scheduler, RandomStream(world.seed, f"watermark of {sid}"))
        self.trusted = True
        self._flips: list[tuple[VirtualFiles, BitFlip]] = []

    def flip_bit(self, stream: RandomStream) -> str:
        """Flip a random bit of a log or snapshot. Return a description, or "" if nothing was flipped.

        The epoch files are excluded, because Apache ZooKeeper's format has no checksum for them.
        """
        paths = [
            (volume, f"{FOLDER}/{name}")
            for volume in self.files
            for name in (volume.list(FOLDER) if volume.exists(FOLDER) else ())
            if max(zxid_of(name, LOG_PREFIX), zxid_of(name, SNAPSHOT_PREFIX)) >= 0
        ]
        if not paths:
            return ""
        volume, path = stream.choice(paths)
        flip = volume.flip_bit(stream, path)
        if flip is None:
            return ""
        self.trusted = False
        self._flips.append((volume, flip))
        return str(flip)

    def repair(self) -> None:
        """Undo every bit flip whose file still exists."""
        for volume, flip in reversed(self._flips):
            volume.undo_flip(flip)
        self._flips.clear()
        self.trusted = True

    def wipe(self) -> None:
        self.trusted = True
        self._flips.clear()
        volumes, self.files = self.files, self._data_files
        super().wipe()
        self.files = volumes

    # ---- for the checker

    def unsynced_configuration(self) -> list[str]:
        """Return the names of the configuration files that a power loss may change now."""
        files = self.files[-1]
        durable = files.durable()
        names = sorted({*files.list(""), *durable.list("")})
        return [
            name
            for name in names
            if not name.endswith(".tmp")
            and not (files.exists(name) and durable.exists(name) and files.file(name).read(0, -1) == durable.read(name))
        ]

    def durable(self) -> tuple[int, set[int], int, int] | None:
        """Return the state that is certain to survive a power loss now.

        Returns:
            The last zxid, the zxids of the snapshot and the entries after it, the accepted epoch and the current epoch.
            None if recovery would fail.
        """
        log, data = self._data_files[0].durable(), self._data_files[-1].durable()
        try:
            found = Recovery(log, data, "", "", False)
        except QuorateError:
            return None
        return (
            found.last_zxid,
            {max(found.snapshot_zxid, 0), *[entry.zxid for entry in found.tail]},
            found.accepted_epoch,
            found.current_epoch,
        )
