"""Keeps recorded traffic in a file, so that a finding can be replayed without running the traffic again.

The file has the logins and the data of the tests, so only its owner can read it, and Git ignores its folder. It is
MessagePack in gzip. Most tables are the same in many snapshots, so each content is stored once.
"""

import gzip
import os
import tempfile
from pathlib import Path
from typing import Any, Final

import msgpack

from quorate import formats
from quorate.common import user_files
from quorate.errors import ConfigError, UsageError
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import Point
from quorate.explore.requests.kinds import Contender, RecordedTraffic, RequestKind, Sample
from quorate.explore.requests.references import Column, Reference, Slot

_NAME: Final = "quorate recording "
_VERSION: Final = 4
_FORMAT: Final = f"{_NAME}{_VERSION}"
_READABLE: Final = (f"{_NAME}3", _FORMAT)
"""Version 3 has every table whole, as version 4 has the small ones."""


def default_path(scenario: Path) -> Path:
    return scenario.parent / ".quorate-recordings" / f"{scenario.stem}.recording"


def findings_path(scenario: Path) -> Path:
    """Return the file beside the recording that has the findings of the latest search."""
    return default_path(scenario).with_suffix(".findings")


def write(path: Path, traffic: RecordedTraffic) -> None:
    """Write the traffic to ``path``, which comes from ``default_path``, replacing any old file. Raises OSError."""
    contents: dict[bytes, int] = {}

    def plain(sample: Sample) -> object:
        stores = {
            service: {name: contents.setdefault(content, len(contents)) for name, content in store.items()}
            for service, store in sample.snapshot.stores.items()
        }
        snapshot = stores, sample.snapshot.ports, sample.snapshot.unix_time
        return sample._asdict() | {"snapshot": snapshot, "targets": [*sample.targets.items()]}

    def plain_kind(kind: RequestKind) -> object:
        return kind._asdict() | {
            "samples": [*map(plain, kind.samples)],
            "ambient": [*kind.ambient],
            "updated": [*kind.updated],
            "contenders": [(plain(sample), *rest) for sample, *rest in kind.contenders],
        }

    document = (_FORMAT, traffic._asdict() | {"kinds": [*map(plain_kind, traffic.kinds)]}, [*contents])
    path.parent.mkdir(exist_ok=True)
    (path.parent / ".gitignore").write_text("*\n")
    with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as file:
        file.write(gzip.compress(msgpack.packb(document, unicode_errors="surrogateescape"), compresslevel=1))
    os.replace(file.name, path)


def read(path: Path) -> RecordedTraffic:
    """Return the traffic in a file. Raises UsageError."""
    packed = user_files.read_bytes(path, user_files.DATA_BYTES)
    try:
        data = user_files.gunzip(packed, str(path))
        found_format, *parts = msgpack.unpackb(data, use_list=False, unicode_errors="surrogateescape")
        formats.check_version(str(path), int(found_format.removeprefix(_NAME)), _VERSION)
        fields, contents = parts
        if found_format not in _READABLE:
            raise ValueError(found_format)
        kinds = [_kind(kind, contents) for kind in fields["kinds"]]
        return RecordedTraffic(**fields | {"kinds": kinds})
    except ValueError, TypeError, LookupError, AttributeError:
        raise UsageError(f"{path}: expected a recording from this version of quorate explore") from None
    except ConfigError as error:
        raise UsageError(f"{path}: expected a recording from this version of quorate explore; {error.reason}") from None


def _kind(fields: dict[str, Any], contents: tuple[bytes, ...]) -> RequestKind:
    return RequestKind(
        fields["name"],
        [_sample(sample, contents) for sample in fields["samples"]],
        frozenset(Point(*point) for point in fields["ambient"]),
        frozenset(fields["updated"]),
        fields["has_written"],
        [
            Contender(_sample(sample, contents), route, rule, WebRequest(*request))
            for sample, route, rule, request in fields["contenders"]
        ],
    )


def _sample(fields: dict[str, Any], contents: tuple[bytes, ...]) -> Sample:
    indexes, ports, unix_time = fields["snapshot"]
    stores = {service: {name: contents[index] for name, index in store.items()} for service, store in indexes.items()}
    return Sample(
        fields["number"],
        WebRequest(*fields["request"]),
        fields["status"],
        Snapshot(stores, ports, unix_time),
        [Reference(Slot(*slot), Column(*column)) for slot, column in fields["references"]],
        {Column(*column): values for column, values in fields["targets"]},
    )
