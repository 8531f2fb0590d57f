"""The file that shows that a separate ``dataLogDir`` belongs to its ``dataDir``.

Both have it in ``version-2``, with the same random id as text. Apache ignores it. The superblock then shows whether the
two are of the same time. From a clean stop until the next start, an empty file in ``dataDir`` shows that a snapshot
covers the log. Many containers keep only ``dataDir``.
"""

from typing import Final

from quorate.common.disk import Disk, Remove, Rename, Sync, Write
from quorate.common.environment import Environment
from quorate.zookeeper.persistence.snapshot_install import Step
from quorate.zookeeper.persistence.txn_log import FOLDER, log_files

PATH: Final = f"{FOLDER}/quorate.pair"
COVERED: Final = f"{FOLDER}/quorate.covered"
_TEMPORARY: Final = f"{PATH}.tmp"


class Pairing:
    """The ids of both directories, which the constructor reads. Raises StorageError."""

    def __init__(self, log_disk: Disk, data_disk: Disk, env: Environment) -> None:
        log_id, data_id = [disk.read(PATH) if disk.exists(PATH) else b"" for disk in (log_disk, data_disk)]
        self.known = bool(data_id)
        """Whether ``dataDir`` has been used with a separate ``dataLogDir``."""
        self.foreign = bool(log_id and data_id) and log_id != data_id
        covered = data_disk.exists(COVERED)
        self.log_missing = self.known and not covered and not log_id and not log_files(log_disk)
        """Whether ``dataLogDir`` is needed, but is empty. Logs that were moved by hand need no id."""
        write = Write(_TEMPORARY, 0, [data_id or log_id or f"{env.secret(8).hex()}\n".encode()])
        self.steps: list[Step] = [
            (disk, [Remove(_TEMPORARY), write, Sync(_TEMPORARY), Rename(_TEMPORARY, PATH), Sync(FOLDER)])
            for disk, found in ((log_disk, log_id), (data_disk, data_id))
            if not found
        ]
        """The operations that write the missing ids. After a crash between them, the log does not seem missing."""
        if covered:
            self.steps.append((data_disk, [Remove(COVERED), Sync(FOLDER)]))
