"""The disks of one member, over all its lives, and what may go wrong with them."""

from collections.abc import Callable, Sequence

from quorate.simulation.engine.disk.device import VirtualDisk
from quorate.simulation.engine.disk.files import VirtualFiles
from quorate.simulation.engine.machine import Machine, SimulatedEnvironment
from quorate.simulation.engine.scheduler import RandomStream, Scheduler


class Volumes:
    """``files``: what is stored; several of ``disks`` may share it, as a member's log and data do that are in one folder.

    ``failing``: a fault made a disk fail, now or for its next sync; the member is right to stop.
    """

    def __init__(self, machine: Machine, files: Sequence[VirtualFiles], disks: Sequence[VirtualDisk]) -> None:
        self.files = files
        self.disks = disks
        self.failing = False
        self._reads_failed = 0
        """Before the present process."""
        self._machine = machine
        self._steps_left = -1
        self._crash: Callable[[], None] | None = None
        for disk in disks:
            disk.on_step = self._stepped

    def open(self, env: SimulatedEnvironment) -> None:
        """For the process of ``env``, which is about to start."""
        self._crash = None
        self._reads_failed = self._failed_reads()

        def post(call: Callable[[], None]) -> None:
            self._machine.enter(env, call)

        for disk in self.disks:
            disk.open(post)

    def crash(self, power_lost: bool) -> None:
        """The process is gone, and with it, if the power was lost, what was not synced."""
        self._crash = None
        for disk in self.disks:
            disk.crash()
        if power_lost:
            for files in self.files:
                files.lose_power()

    # ---- faults

    def crash_after(self, operations: int, crash: Callable[[], None]) -> None:
        """Call ``crash`` in the midst of the disks' next operation but ``operations``."""
        self._steps_left = operations
        self._crash = crash

    @property
    def crashing(self) -> bool:
        """Whether a crash is still to come."""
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
        """The next reads of each of the files' disks fail; those after them succeed."""
        for files in self.files:
            files.reads_to_fail = count

    @property
    def unreadable(self) -> bool:
        """Whether a read of the present process has failed, so that it is right to stop."""
        return self._failed_reads() > self._reads_failed

    def _failed_reads(self) -> int:
        return sum(files.reads_failed for files in self.files)

    def wipe(self) -> None:
        for files in self.files:
            files.wipe()

    def heal(self) -> None:
        """All is well with the disks again."""
        self._crash = None
        self.free()
        for files in self.files:
            files.syncs_to_fail = files.reads_to_fail = 0
        for disk in self.disks:
            disk.restore_speed()


class WatermarkedVolumes(Volumes):
    """The disks of a member that keeps a watermark (``consensus.watermark``).

    The watermark has a fast volume of its own. That is the adversarial case: it reaches the disk before any write to
    the log that it does not wait for. It survives every second ``wipe``: an operator removes only the log's folder.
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
        self.watermark = VirtualDisk(scheduler, stream, VirtualFiles(stream), 0)
        self._stream = stream

    def wipe(self) -> None:
        super().wipe()
        if self._stream.chance(0.5):
            self.watermark.files.wipe()

    def open(self, env: SimulatedEnvironment) -> None:
        super().open(env)
        self.watermark.open(lambda call: self._machine.enter(env, call))

    def crash(self, power_lost: bool) -> None:
        super().crash(power_lost)
        self.watermark.crash(power_lost=power_lost)
