"""What the benchmark needs from a service: its servers, its requests, and the kinds of data that it stores."""

import abc
import contextlib
import itertools
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple, ParamSpec, TypeVar

from tests.support.processes import ServerProcess

from benchmarks.growth.measurement import Measurement

STRIDE = 7919
"""A prime, which scatters the order of keys."""

_Arguments = ParamSpec("_Arguments")
_Result = TypeVar("_Result")


class Service(contextlib.ExitStack, abc.ABC):
    """Servers under the probe, and their clients. Leaving the ``with`` block stops them."""

    def __init__(self, measurement: Measurement) -> None:
        super().__init__()
        self.measurement = measurement
        self.size = measurement.size
        self.numbers = itertools.count()

    @abc.abstractmethod
    def start(self, folder: Path) -> None:
        """Start the servers in a folder, and store the few items that the requests use."""

    @abc.abstractmethod
    def write(self) -> None:
        """Make small changes that no request reads."""

    @abc.abstractmethod
    def requests(self, number: int) -> None:
        """Pass each read and each small change to ``cost`` once. ``number`` differs between calls."""

    def launch(self, *servers: ServerProcess) -> None:
        """Start servers under the probe, and kill them at the end."""
        self.measurement.attach(*servers)
        for server in servers:
            self.callback(server.kill)
            server.start()

    def cost(
        self,
        name: str,
        request: Callable[_Arguments, _Result],
        /,
        *arguments: _Arguments.args,
        **fields: _Arguments.kwargs,
    ) -> _Result:
        """Record the servers' CPU time for a request that follows a write, so that no stale cache can hide its cost."""
        self.write()
        used, result = self.measurement.cost(lambda: request(*arguments, **fields))
        self.measurement.costs[name].append(used)
        return result


class Data(NamedTuple):
    """One kind of data that a service stores.

    Attributes:
        largest: The largest of the three sizes.
        fill: Stores ``size`` items in the service.
        events: Goes through further phases after the requests, such as a restart.
        options: The keyword arguments of the service's ``start``.
    """

    largest: int
    fill: Callable[[Any], object]
    events: Callable[[Any], None] | None = None
    options: Mapping[str, Any] = {}
