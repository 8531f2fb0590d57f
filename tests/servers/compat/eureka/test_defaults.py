"""Spring Cloud's server and Quorate's evict the same instances, and list themselves, unless a setting says otherwise.

The rules of eviction count in minutes, so all cases run at the same time, each on a server of its own.
"""

import contextlib
import time
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from tests.servers.compat.eureka.test_peers import register, send
from tests.support.eureka import Eureka, why_no_eureka
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

pytestmark = [pytest.mark.soak, pytest.mark.skipif(bool(why_no_eureka()), reason=why_no_eureka())]

SECONDS = 130
"""Two rounds of eviction, of which the second follows a full minute of heartbeats."""


class Case(NamedTuple):
    """``alive`` instances send a heartbeat every ``interval`` seconds, and ``dead`` ones send only the first."""

    alive: int
    interval: int
    dead: int
    lease: int


CASES = {
    "too few heartbeats, so all stay": Case(alive=10, interval=30, dead=10, lease=5),
    "frequent heartbeats, so the dead one goes": Case(alive=1, interval=2, dead=1, lease=5),
    "a lease below the interval is doubled": Case(alive=8, interval=8, dead=0, lease=6),
}


def survivors(server: Eureka, case: Case) -> dict[str, str]:
    """Return the status of each instance. These requests bypass the original's cache."""
    ids = [f"{kind}-{number}" for kind in ("alive", "dead") for number in range(getattr(case, kind))]
    found = {id_: send(server.address, "GET", f"apps/WEB/{id_}") for id_ in ids}
    return {id_: one["instance"]["status"] for id_, one in found.items() if one is not None}


def start_instances(server: Eureka, case: Case) -> None:
    for kind in ("alive", "dead"):
        for number in range(getattr(case, kind)):
            register(server.address, f"{kind}-{number}", leaseInfo={"durationInSecs": case.lease})
            send(server.address, "PUT", f"apps/WEB/{kind}-{number}")
    send(server.address, "PUT", "apps/WEB/alive-0/status?value=OUT_OF_SERVICE")


def test_both_keep_and_evict_the_same_instances(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        servers = {
            (original, name): stack.enter_context(Eureka(tmp_path, original=original, defaults=True))
            for original in (True, False)
            for name in CASES
        }
        for (_, name), server in servers.items():
            start_instances(server, CASES[name])
        started = time.monotonic()
        for second in range(1, SECONDS):
            time.sleep(max(started + second - time.monotonic(), 0))
            for (original, name), server in servers.items():
                for number in range(CASES[name].alive if second % CASES[name].interval == 0 else 0):
                    assert send(server.address, "PUT", f"apps/WEB/alive-{number}") is not None, (original, name)
        theirs, ours = (
            {name: survivors(servers[original, name], case) for name, case in CASES.items()}
            for original in (True, False)
        )
    assert ours == theirs
    assert [len(found) for found in ours.values()] == [20, 1, 8]
    assert {found["alive-0"] for found in ours.values()} == {"OUT_OF_SERVICE"}


def own_instance(folder: Path, port: int, settings: list[str], *, original: bool) -> dict[str, Any]:
    """Return the instance as which a server lists itself, without its times."""
    zone = f"--eureka.client.service-url.defaultZone=http://127.0.0.1:{port}/eureka/"
    prompt = "--eureka.client.initial-instance-info-replication-interval-seconds=1"
    with Eureka(folder, [zone, prompt, *settings], port, original=original, registers=True) as server:
        wait_until(
            lambda: send(server.address, "GET", "apps")["applications"]["application"], TIMEOUT_S, "it is listed"
        )
        (app,) = send(server.address, "GET", "apps")["applications"]["application"]
    (found,) = app["instance"]
    found |= found.pop("leaseInfo")
    # The ID begins with the machine's name, which Quorate does not look up.
    found["instanceId"] = found["instanceId"].partition(":")[2]
    return {name: value for name, value in found.items() if not name.endswith("Timestamp")}


@pytest.mark.parametrize(
    "settings",
    [
        ["--eureka.instance.prefer-ip-address=true", "--eureka.instance.ip-address=10.0.0.1"],
        ["--spring.application.name=hub", "--eureka.instance.hostname=peer1", "--eureka.instance.ip-address=10.0.0.1"],
    ],
)
def test_both_list_themselves_alike(tmp_path: Path, settings: list[str]) -> None:
    (port,) = free_ports(1)
    theirs, ours = (own_instance(tmp_path, port, settings, original=original) for original in (True, False))
    assert (theirs.pop("isCoordinatingDiscoveryServer"), ours.pop("isCoordinatingDiscoveryServer")) == ("true", "false")
    assert ours == theirs
