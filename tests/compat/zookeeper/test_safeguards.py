"""A test cluster lists children in Apache's order, and production sorts them (docs/internals/safeguards.md)."""

from pathlib import Path

from kazoo.client import KazooClient
from tests.support.clusters import running_ensemble
from tests.support.ensembles import OURS, THEIRS
from tests.support.recordings import Recording


def listings(kind: str, folder: Path, settings: dict[str, str] | None = None) -> list[list[int]]:
    """Return the sequence numbers of a queue's children after each new one."""
    with running_ensemble(kind, folder, settings=settings) as hosts:
        client = KazooClient(hosts, timeout=40)
        client.start(60)
        try:
            found = []
            for _ in range(14):
                client.create("/queue/n-", sequence=True, makepath=True)
                found.append([int(name.removeprefix("n-")) for name in client.get_children("/queue")])
            return found
        finally:
            client.stop()
            client.close()


def test_only_the_safeguards_sort_children(recording: Recording, tmp_path: Path) -> None:
    expected = recording.responses(lambda: listings(THEIRS, tmp_path))
    assert listings(OURS, tmp_path / "test") == expected
    guarded = listings(OURS, tmp_path / "guarded", {"quorate.safeguards": "true"})
    assert guarded == [sorted(numbers) for numbers in expected] != expected
