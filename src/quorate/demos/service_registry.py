"""A service registry: each instance keeps an ephemeral znode, and a watcher hears when the list changes.

The znodes are in Curator's format, so the registry also shows them through the APIs of Consul and Eureka.
"""

import json
import logging
import multiprocessing
import socket
import threading
from http import HTTPStatus
from multiprocessing.process import BaseProcess

from kazoo.client import KazooClient
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.retry import KazooRetry

from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo
from quorate.demos.probes import get, send, send_word
from quorate.demos.registry_state import RegistryState
from quorate.testing import Cluster, Member, Registry, Service

PATH = "/services/web"
SESSION_TIMEOUT = 4 * SECOND
CALLS = 30
DATA_CENTER = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}


def connect(hosts: str, session_s: float) -> KazooClient:
    retry = KazooRetry(max_tries=-1, max_delay=0.2, deadline=TIMEOUT / SECOND)
    zk = KazooClient(hosts, timeout=session_s, connection_retry=retry, command_retry=retry)
    zk.start(TIMEOUT / SECOND)
    return zk


def instance(hosts: str, name: str) -> None:
    """Listen on a port and stay registered, until this process is killed or its parent ends."""
    logging.disable()  # kazoo would log every lost connection.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()
        record = json.dumps({"name": "web", "id": name, "address": host, "port": port}).encode()
        zk, connected, parent = (
            connect(hosts, SESSION_TIMEOUT // SECOND),
            threading.Event(),
            multiprocessing.parent_process(),
        )
        zk.add_listener(lambda state: connected.set() if state == "CONNECTED" else None)
        connected.set()
        while parent and parent.is_alive():
            # The znode ends with the session. An instance that has outlived its session must register again.
            if connected.wait(1):
                connected.clear()
                zk.retry(lambda: zk.exists(f"{PATH}/{name}") or zk.create(f"{PATH}/{name}", record, ephemeral=True))


def failed_calls(ports: list[int]) -> int:
    """Connect to the instances in turn, and return the number of failures."""
    failures = 0
    for call in range(CALLS):
        with socket.socket() as connection:
            failures += connection.connect_ex(("127.0.0.1", ports[call % len(ports)])) != 0
    return failures


def refuses_sessions(member: Member) -> bool:
    zk = KazooClient(member.address)
    try:
        zk.start(timeout=1)
    except KazooTimeoutError:
        return True
    zk.stop()
    return False


def partition(demo: Demo, ensemble: Service, registry: Service) -> None:
    """Try to register an instance at the first server of each registry, while that is cut off from the others."""
    zookeeper, consul = ensemble[1], registry[1]

    def listed(number: int) -> list[str]:
        found = get(registry[number], "/eureka/apps/CART")
        return [each["instanceId"] for each in found["application"]["instance"]] if found else []

    def show(number: int) -> None:
        demo.node(f"eureka/{number}", facts={"instances of cart": ", ".join(listed(number)) or "none"})

    demo.clear()
    demo.part("A partition: ZooKeeper and Consul stay consistent, and Eureka stays available")
    for number in (1, 2):
        show(number)
    demo.fault(
        "eureka/1",
        "the first server of each registry is cut off from the other two. That is the choice in CAP: refuse, or "
        "disagree",
    )
    ensemble.cut(zookeeper)
    registry.cut(consul)
    for name in zookeeper, consul, "eureka/1":
        demo.node(name, status="cut off")
    demo.wait_for(lambda: "not currently serving" in send_word(zookeeper.address, b"srvr"), "the registry")
    demo.wait_for(lambda: refuses_sessions(zookeeper), "the registry")
    demo.message(zookeeper, "cart-1", "closes the connection: without a majority, it opens no session")
    demo.wait_for(lambda: get(consul, "/v1/status/leader") == "", "the registry")
    entry = {"Node": "cart-host", "Address": "127.0.0.1", "Service": {"ID": "cart-1", "Service": "cart"}}
    refused = send(consul, "PUT", "/v1/catalog/register", entry)
    demo.message(consul, "cart-1", "{status}: without a majority, the catalog takes no registration", status=refused)
    lease = {"instanceId": "cart-1", "app": "CART", "hostName": "cart-host", "ipAddr": "127.0.0.1", "status": "UP"}
    accepted = send(consul, "POST", "/eureka/apps/CART", {"instance": lease | {"dataCenterInfo": DATA_CENTER}})
    demo.message("eureka/1", "cart-1", "{status}: Eureka accepts the registration by itself", status=accepted)
    demo.wait_for(lambda: listed(1), "the registry")
    show(1)
    disagree = (refused, accepted) == (HTTPStatus.INTERNAL_SERVER_ERROR, HTTPStatus.NO_CONTENT) and not listed(2)
    demo.state(disagree, "Eureka's servers disagree: only eureka/1 lists cart-1")
    demo.event("eureka/1", "The network is repaired, so Eureka can copy the registration to its peers")
    registry.heal()
    for name in zookeeper, consul, "eureka/1":
        demo.node(name, status="up")
    demo.check(demo.wait_for(lambda: listed(2), "the registry") == listed(1), "Eureka's servers have converged")
    show(2)


def run(demo: Demo) -> None:
    with Cluster(registry=Registry(3, config={"zookeeper.curator_path": "/services"})) as cluster:
        ensemble, registry = cluster.zookeeper, cluster.registry
        zk = connect(ensemble.hosts, 30)
        zk.ensure_path(PATH)
        state = RegistryState(demo, ensemble, zk, PATH)
        spawn = multiprocessing.get_context("spawn")
        running: dict[str, BaseProcess] = {}

        def start(*names: str) -> None:
            for name in names:
                running[name] = spawn.Process(target=instance, args=(ensemble.hosts, name), daemon=True)
                running[name].start()

        def kill(name: str) -> None:
            demo.fault(name, "process {pid} is killed with SIGKILL", pid=running[name].pid)
            running[name].kill()
            running.pop(name).join()
            demo.node(name, status="down")

        def ports(names: list[str]) -> list[int]:
            return [json.loads(zk.retry(zk.get, f"{PATH}/{name}")[0])["port"] for name in names]

        demo.part("Without it: a list of addresses that is never updated")
        demo.say("A caller learns the addresses of two instances once, and calls them in turn.")
        start("web-1", "web-2")
        demo.wait_for(lambda: len(zk.get_children(PATH)) == 2, "the instances")
        listed = sorted(zk.get_children(PATH))
        state.show_sessions(listed)
        state.show_read("caller", listed)
        fixed = ports(listed)
        kill("web-1")
        failed = failed_calls(fixed)
        demo.anomaly(failed > 0, "{failed} of {calls} calls fail", failed=failed, calls=CALLS)

        demo.part("The mechanism: ephemeral znodes, and a watch on their parent")
        demo.say("A znode is an entry in ZooKeeper. An ephemeral one ends with the session of the client that made it.")
        demo.say("Each instance creates one. A caller, the watcher, is notified when their list changes.")
        demo.say(
            "The dead web-1 stays listed until its session has been silent for {seconds} s.",
            seconds=SESSION_TIMEOUT // SECOND,
        )
        watched: list[str] = []

        def changed(names: list[str]) -> None:
            if sorted(names) != watched:
                state.show_sessions(names)
                state.show_read("watcher", sorted(names))
                watched[:] = sorted(names)

        def await_watcher() -> None:
            demo.wait_for(lambda: watched == sorted(running), "the watcher")

        demo.node("watcher", facts={"watched path": PATH})
        zk.ChildrenWatch(PATH, changed)
        await_watcher()
        demo.say("Two new instances start, and register themselves.")
        start("web-3", "web-4")
        await_watcher()

        demo.part("A fault: an instance dies, and then ZooKeeper's leader")
        demo.say("Sessions are replicated too. The new leader keeps the live ones, and ends the dead one.")

        def sessions() -> list[int]:
            return [zk.retry(zk.get, f"{PATH}/{name}")[1].ephemeralOwner for name in running]

        kill("web-2")
        before, leader = sessions(), ensemble.leader
        demo.fault(leader, "the leader is killed with SIGKILL")
        leader.kill()
        demo.node(leader, status="down", leads=False)
        demo.event(ensemble.leader, "is the new leader")
        state.show_members()
        # The dead instance disappears after a whole session timeout. The other instances must keep their sessions for
        # that long.
        await_watcher()
        demo.check(sessions() == before, "{count} instances have kept their sessions", count=len(before))
        failed = failed_calls(ports(watched))
        demo.check(failed == 0, "{failed} of {calls} calls fail", failed=failed, calls=CALLS)

        def consul() -> list[str]:
            return sorted(each["Service"]["ID"] for each in get(registry[1], "/v1/health/service/web?passing") or ())

        def eureka() -> list[str]:
            found = get(registry[2], "/eureka/apps/WEB")
            return sorted(each["instanceId"] for each in found["application"]["instance"]) if found else []

        demo.wait_for(lambda: consul() == eureka() == watched, "the registry")
        text = "{count} instances run, and the APIs of ZooKeeper, Consul and Eureka list just these"
        demo.check(watched == consul() == eureka() == sorted(running), text, count=len(running))
        zk.stop()
        leader.start()
        partition(demo, ensemble, registry)
    demo.say(
        "To test your own services, run quorate explore with the service eureka or consul. It kills a service during "
        "a call, and loses the call's response, to see whether a retry does harm."
    )
