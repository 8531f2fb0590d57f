"""The disks of one member across all its incarnations, with their faults."""

from collections.abc import Callable, Sequence

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream, Scheduler


class Volumes:
    """The disks of one member.

    Attributes:
        files: the file systems. Several disks may share one, for example a log and data in the same directory.
        failing: True once a fault has made a disk fail, now or at its next sync. The member may then stop.
    """

    def __init__(self, machine: Machine, files: Sequence[VirtualFiles], disks: Sequence[VirtualDisk]) -> None:
        self.files = files
        self.disks = disks
        self.failing = False
        self._reads_failed = 0
        """The number of failed reads before the current incarnation."""
        self._machine = machine
        self._steps_left = -1
        self._crash: Callable[[], None] | None = None
        for disk in disks:
            disk.on_step = self._stepped

    def open(self, env: SimulatedEnvironment) -> None:
        """Attach the disks to the process of ``env``, which is about to start."""
        self._crash = None
        self._reads_failed = self._failed_reads()

        def post(call: Callable[[], None]) -> None:
            self._machine.enter(env, call)

        for disk in self.disks:
            disk.open(post)

    def crash(self, power_lost: bool) -> None:
        """Detach the dead process. If ``power_lost``, unsynced data may be lost too."""
        self._crash = None
        for disk in self.disks:
            disk.crash()
        if power_lost:
            for files in self.files:
                files.lose_power()

    # ---- faults

    def crash_after(self, operations: int, crash: Callable[[], None]) -> None:
        """Let ``operations`` more disk steps pass, and call ``crash`` at the next one."""
        self._steps_left = operations
        self._crash = crash

    @property
    def crashing(self) -> bool:
        """Whether a crash from ``crash_after`` is pending."""
        return self._crash is not None

    def _stepped(self, step: str) -> None:
        crash = self._crash
        if crash is None:
            return
        self._steps_left -= 1
        if self._steps_left < 0:
            self._crash = None
            crash()

    def slow(self, factor: int) -> None:
        for disk in self.disks:
            disk.slowdown = factor

    def fill(self) -> None:
        self.failing = True
        for files in self.files:
            files.full = True

    def free(self) -> None:
        for files in self.files:
            files.full = False

    def fail_next_sync(self) -> None:
        self.failing = True
        self.files[0].syncs_to_fail = 1

    def fail_reads(self, count: int) -> None:
        """Make the next ``count`` reads of each file system fail."""
        for files in self.files:
            files.reads_to_fail = count

    @property
    def unreadable(self) -> bool:
        """Whether a read of the current incarnation has failed. The member may then stop."""
        return self._failed_reads() > self._reads_failed

    def _failed_reads(self) -> int:
        return sum(files.reads_failed for files in self.files)

    def wipe(self) -> None:
        for files in self.files:
            files.wipe()

    def heal(self) -> None:
        """End all disk faults."""
        self._crash = None
        self.free()
        for files in self.files:
            files.syncs_to_fail = files.reads_to_fail = 0
        for disk in self.disks:
            disk.restore_speed()


class SuperblockVolumes(Volumes):
    """The disks of a member that keeps a superblock (``consensus.superblock``).

    The superblock has its own fast volume. This is the adversarial case: the superblock becomes durable before any log
    write that it does not wait for. It survives half of all wipes, as when an operator removes only the log directory.
    """

    def __init__(
        self,
        machine: Machine,
        files: Sequence[VirtualFiles],
        disks: Sequence[VirtualDisk],
        scheduler: Scheduler,
        stream: RandomStream,
    ) -> None:
        super().__init__(machine, files, disks)
        self.superblock = VirtualDisk(scheduler, stream, VirtualFiles(stream), 0)
        self._stream = stream

    def wipe(self) -> None:
        super().wipe()
        if self._stream.chance(0.5):
            self.superblock.files.wipe()

    def open(self, env: SimulatedEnvironment) -> None:
        super().open(env)
        self.superblock.open(lambda call: self._machine.enter(env, call))

    def crash(self, power_lost: bool) -> None:
        super().crash(power_lost)
        self.superblock.crash(power_lost=power_lost)
