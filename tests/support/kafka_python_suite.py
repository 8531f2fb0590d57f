"""A pytest plugin that runs kafka-python's integration tests from its source distribution against a running broker.

A separate pytest process loads it with ``-p tests.support.kafka_python_suite`` in the distribution's directory. The
distribution lacks two test files: the one that makes ``test`` a package, and the one that starts processes. From the
latter, only the class that represents an externally started process is needed.
"""

import sys
from pathlib import Path
from types import ModuleType
from typing import Any


class ExternalService:
    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port

    def stop(self) -> None: ...

    def dump_logs(self) -> None: ...


def _provide(name: str, **contents: Any) -> None:
    module = sys.modules[name] = ModuleType(name)
    vars(module).update(contents)


_provide("test", __path__=[str(Path("test").resolve())])
_provide("test.service", ExternalService=ExternalService, SpawnedService=None)
