"""Uses a marker file to check that a separate ``dataLogDir`` belongs to its ``dataDir``.

Both directories have the file in ``version-2``, with the same two random ids. The first identifies the pair of
directories. The second identifies the log, and is generated again for each empty ``dataLogDir``. Apache ignores the
file. If the ids match, the superblock shows whether both directories are from the same point in time.

Many containers keep only ``dataDir``. So a clean stop leaves the empty file ``COVERED`` there, which shows that a
snapshot covers the whole log. The next start removes that file.
"""

from typing import Final

from quorate.common.disk import Disk, Remove, Rename, Sync, Write
from quorate.common.environment import Environment
from quorate.servers.zookeeper.persistence.snapshot_install import Step
from quorate.servers.zookeeper.persistence.txn_log import FOLDER, log_files

PATH: Final = f"{FOLDER}/quorate.pair"
COVERED: Final = f"{FOLDER}/quorate.covered"
_TEMPORARY: Final = f"{PATH}.tmp"
_ID_CHARS: Final = 16


class Pairing:
    """The ids of both directories, which the constructor reads. Raises StorageError."""

    def __init__(self, log_disk: Disk, data_disk: Disk, env: Environment) -> None:
        log_id, data_id = [disk.read(PATH) if disk.exists(PATH) else b"" for disk in (log_disk, data_disk)]
        self.known = bool(data_id)
        """Whether ``dataDir`` has been used with a separate ``dataLogDir``."""
        self.foreign = bool(log_id and data_id) and log_id[:_ID_CHARS] != data_id[:_ID_CHARS]
        if log_id or (data_id and log_files(log_disk)):  # Logs that were moved by hand need no id.
            text = log_id or data_id
        else:
            new = env.secret(_ID_CHARS // 2).hex().encode()
            text = b"%b %b\n" % (data_id[:_ID_CHARS] or new, new)
        covered = data_disk.exists(COVERED)
        self.other_log = self.known and text != data_id
        """Whether ``dataLogDir`` is empty, or is not the one that was used last.

        Such a log must not be treated as the continuation of the snapshot.
        """
        self.log_missing = self.other_log and not covered
        """Whether the most recently used ``dataLogDir`` is absent, and is needed because no snapshot covers its log."""
        write = Write(_TEMPORARY, 0, [text])
        self.steps: list[Step] = [
            (disk, [Remove(_TEMPORARY), write, Sync(_TEMPORARY), Rename(_TEMPORARY, PATH), Sync(FOLDER)])
            for disk, found in ((log_disk, log_id), (data_disk, data_id))
            if found != text
        ]
        """The operations that give both directories the same ids."""
        if covered:
            self.steps.append((data_disk, [Remove(COVERED), Sync(FOLDER)]))
