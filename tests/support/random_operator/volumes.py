"""The volumes of a cluster's members. Their files tell which data exist, whatever the servers say."""

import errno
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from tests.support import corruption
from tests.support.random_operator.driver import ITEM, Driver


def _extents(path: Path) -> Iterator[bytes]:
    """Yield a file's content without its holes. A running server may delete or truncate the file meanwhile."""
    try:
        with path.open("rb", buffering=0) as file:
            end = 0
            while True:
                start = os.lseek(file.fileno(), end, os.SEEK_DATA)
                end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
                yield os.pread(file.fileno(), end - start, start)
    except OSError as error:
        if error.errno not in (errno.ENXIO, errno.ENOENT):
            raise


def items_in(folder: Path) -> set[str]:
    """Return the items whose names are in a file below the folder."""
    files = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
    # Most bytes are zeros, which take much longer to search than to delete.
    texts = (data.translate(None, b"\0") for file in files for data in _extents(file))
    return {name.decode() for text in texts for name in ITEM.findall(text)}


class Volumes:
    """Operations on the volumes of stopped members."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self.unmounted: set[tuple[int, str]] = set()
        self.backed_up: set[int] = set()

    def _parked(self, node: int, name: str) -> Path:
        return self._driver.root / "unmounted" / f"{node}-{name}"

    def backup_of(self, node: int) -> Path:
        return self._driver.root / "backups" / str(node)

    def mounted_items(self, node: int) -> set[str]:
        return items_in(self._driver.machine(node))

    def all_items(self) -> set[str]:
        """Return the items on the members' volumes, mounted or not. Backups do not count."""
        return items_in(self._driver.root / "unmounted").union(*map(self.mounted_items, self._driver.members))

    def wipe(self, node: int, *names: str) -> None:
        for name in names or self._driver.volumes:
            shutil.rmtree(self._driver.volume(node, name), ignore_errors=True)
            self._driver.volume(node, name).mkdir(parents=True)

    def unmount(self, node: int, name: str) -> None:
        self._parked(node, name).parent.mkdir(exist_ok=True)
        self._driver.volume(node, name).rename(self._parked(node, name))
        self._driver.volume(node, name).mkdir()
        self.unmounted.add((node, name))

    def mount(self, node: int, name: str) -> None:
        """Mount a volume again. That hides what the member has written to the mount point."""
        shutil.rmtree(self._driver.volume(node, name))
        self._parked(node, name).rename(self._driver.volume(node, name))
        self.unmounted.remove((node, name))

    def back_up(self, node: int) -> None:
        shutil.rmtree(self.backup_of(node), ignore_errors=True)
        corruption.copy(self._driver.machine(node), self.backup_of(node))
        self.backed_up.add(node)

    def restore(self, node: int) -> None:
        corruption.swap_in(self.backup_of(node), self._driver.machine(node))
