"""The same calls go to a real Eureka server and to Quorate. The responses must match in every field but timestamps.

The comparison ignores XML indentation and the order of applications, instances and metadata, which Eureka does not
define.
"""

import gzip
import http.client
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import pytest
from tests.support.eureka import Eureka
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Original, Recording
from tests.support.registry_nodes import RegistryNodes

from quorate.servers.eureka.xml_codec import parse

TIMES = (
    "registrationTimestamp",
    "lastRenewalTimestamp",
    "serviceUpTimestamp",
    "lastUpdatedTimestamp",
    "lastDirtyTimestamp",
    "evictionTimestamp",
    "timestamp",
)
HEADERS = ("Content-Type", "Content-Encoding", "Allow")
JSON = {"Accept": "application/json"}
XML = {"Accept": "application/xml"}
COMPACT = {"X-Eureka-Accept": "compact"}
PEER = {"x-netflix-discovery-replication": "true"}
EARLY, LATE, LATER = 5_000, 6_000, 7_000


class Call(NamedTuple):
    method: str
    path: str
    headers: Mapping[str, str] = {}
    body: object = None
    """A string is sent unchanged, and any other value as JSON."""


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str | None]
    body: Any


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with RegistryNodes(tmp_path_factory.mktemp("ours")) as nodes:
        yield nodes.http[0]


@pytest.fixture(scope="module")
def eureka(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Eureka]]:
    with Original(recording, lambda: Eureka(tmp_path_factory.mktemp("theirs"))) as original:
        yield original


def instance(app: str, id: str | None, /, **fields: object) -> dict[str, Any]:
    """Return the body of a registration. Fields that are None are omitted."""
    known: dict[str, object] = {
        "instanceId": id,
        "hostName": "host.example",
        "app": app,
        "ipAddr": "10.0.0.1",
        "status": "UP",
        "port": {"$": 8080, "@enabled": "true"},
        "securePort": {"$": 8443, "@enabled": "false"},
        "vipAddress": app.lower(),
        "dataCenterInfo": {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"},
        "lastDirtyTimestamp": str(EARLY),
    }
    return {"instance": {name: value for name, value in (known | fields).items() if value is not None}}


def register(app: str, id: str | None, /, **fields: object) -> Call:
    return Call("POST", f"apps/{app}", body=instance(app, id, **fields))


def send(address: str, call: Call) -> Response:
    headers = dict(call.headers)
    body = call.body if call.body is None or isinstance(call.body, str) else json.dumps(call.body)
    if body is not None:
        headers.setdefault("Content-Type", "application/json")
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
    try:
        connection.request(call.method, f"/eureka/{call.path}", body, headers)
        response = connection.getresponse()
        content = response.read()
        if response.getheader("Content-Encoding") == "gzip":
            content = gzip.decompress(content)
    finally:
        connection.close()
    type = response.getheader("Content-Type")
    found: Any = content.decode()
    if type == "application/json" and content[:1] == b"{":
        found = json.loads(content)
    elif content[:1] == b"<":
        found = parse(content)
    shown = {name: response.getheader(name) for name in HEADERS if content or name != "Content-Type"}
    shown["Allow"] = ",".join(sorted((shown["Allow"] or "").split(",")))
    return Response(response.status, shown, comparable(found))


def comparable(value: Any) -> Any:
    """Return the value with timestamps masked and lists sorted."""
    if isinstance(value, dict):
        return {name: "some time" if name in TIMES and part else comparable(part) for name, part in value.items()}
    if isinstance(value, list):
        return sorted(map(comparable, value), key=repr)
    return value


def differences(path: str, ours: Any, theirs: Any) -> Iterator[str]:
    """Yield a description of each difference."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for name in sorted(ours.keys() | theirs.keys()):
            yield from differences(f"{path}.{name}", ours.get(name), theirs.get(name))
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for number, pair in enumerate(zip(ours, theirs, strict=True)):
            yield from differences(f"{path}[{number}]", *pair)
    elif ours != theirs:
        yield f"    {path[1:]}\n        ours   {ours}\n        theirs {theirs}"


def run(address: str, script: Sequence[Call]) -> list[Response]:
    """Delete all instances, and return the responses to the script."""
    for app in send(address, Call("GET", "apps", JSON)).body["applications"]["application"]:
        for one in app["instance"]:
            id = one["dataCenterInfo"].get("metadata", {}).get("instance-id", one["hostName"])
            send(address, Call("DELETE", f"apps/{app['name']}/{one.get('instanceId', id)}"))
    return [send(address, call) for call in script]


def compare(
    ours: str, eureka: Original[Eureka], script: Sequence[Call], reduce: Callable[[Response], Response] = Response._make
) -> None:
    """Fail if any responses to the script differ. ``reduce`` removes the parts that may differ."""
    theirs = eureka.responses(lambda server: [reduce(response) for response in run(server.address, script)])
    different = []
    for number, (call, mine, real) in enumerate(zip(script, map(reduce, run(ours, script)), theirs, strict=True)):
        if mine != real:
            different += [f"{number}: {call}", *differences("", mine._asdict(), Response(*real)._asdict())]
    if different:
        pytest.fail("\n".join(different), pytrace=False)


def all_reads(app: str, id: str) -> list[Call]:
    """Return all reads that show the instance."""
    paths = (f"apps/{app}", f"apps/{app}/{id}", f"instances/{id}", f"vips/{app.lower()}", f"svips/{app.lower()}")
    return [Call("GET", path, accept) for path in (*paths, "apps", "apps/") for accept in (JSON, XML)]


def test_instance_lifecycle(ours: str, eureka: Original[Eureka]) -> None:
    heartbeat = "apps/WEB/w1?status=UP&lastDirtyTimestamp="
    script = [
        *all_reads("NONE", "none"),
        register("WEB", "w1"),
        *all_reads("WEB", "w1"),
        Call("GET", "v2/apps/WEB", JSON),
        Call("GET", "v3/apps/WEB", JSON),
        Call("GET", "apps/web/w1", JSON),
        Call("PUT", f"{heartbeat}{EARLY}"),
        Call("PUT", f"{heartbeat}{EARLY - 1}"),
        Call("PUT", f"{heartbeat}{LATE}"),
        Call("PUT", "apps/WEB/w1"),
        Call("PUT", "apps/WEB/none"),
        register("WEB", "w2", status="STARTING", hostName="other.example", metadata={"zone": "a", "a b": "<&>"}),
        *all_reads("WEB", "w2")[:1],
        register("API", "w2", status="DOWN"),
        *all_reads("API", "w2"),
        register("WEB", "w2", lastDirtyTimestamp=LATE),
        *all_reads("WEB", "w2")[:1],
        Call("DELETE", "apps/WEB/w1"),
        Call("DELETE", "apps/WEB/w1"),
        Call("PUT", f"{heartbeat}{EARLY}"),
        *all_reads("WEB", "w1"),
    ]
    compare(ours, eureka, script)


def test_registrations(ours: str, eureka: Original[Eureka]) -> None:
    center = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo"}
    amazon = {"@class": "com.netflix.appinfo.AmazonInfo", "name": "Amazon"}
    known = {"instance-id": "i-1", "local-ipv4": "10.0.0.7"}
    xml = {"Content-Type": "application/xml"}
    body = (
        "<instance><instanceId>x1</instanceId><hostName>h</hostName><app>web</app><ipAddr>1.1.1.1</ipAddr><sid>s</sid>"
        '<port enabled="true">99</port><securePort enabled="true">98</securePort><dataCenterInfo {0}><name>MyOwn</name>'
        "</dataCenterInfo><overriddenstatus>OUT_OF_SERVICE</overriddenstatus><metadata><k>v</k><e/></metadata></instance>"
    )
    script = [
        Call("POST", "apps/WEB", body=""),
        Call("POST", "apps/WEB", body="{"),
        Call("POST", "apps/WEB", body="[]"),
        Call("POST", "apps/WEB", body={}),
        Call("POST", "apps/WEB", body={"instance": {}}),
        Call("POST", "apps/WEB", {"Content-Type": "text/plain"}, "{}"),
        *(register("WEB", "w1", **{name: None}) for name in ("app", "hostName", "ipAddr", "dataCenterInfo")),
        *(register("WEB", "w1", **{name: ""}) for name in ("app", "hostName", "ipAddr")),
        register("WEB", "w1", app="OTHER"),
        register("WEB", "w1", dataCenterInfo={"name": "MyOwn"}),
        register("WEB", "w1", dataCenterInfo=center),
        register("WEB", "w1", dataCenterInfo=center | {"name": "Elsewhere"}),
        register("WEB", "w1", dataCenterInfo=center | {"@class": "java.lang.String", "name": "MyOwn"}),
        Call("GET", "apps/WEB", JSON),
        register("WEB", None),
        register("web", "w1", app="web", status="ODD", port=None, securePort=None, vipAddress=None),
        register("WEB", "w2", status=None, port={"$": "81", "@enabled": True}, sid="na", countryId=7, asgName="group"),
        register("WEB", "w3", leaseInfo={"renewalIntervalInSecs": 5, "durationInSecs": 10, "evictionTimestamp": 5}),
        register("WEB", "w4", leaseInfo={"renewalIntervalInSecs": 0, "durationInSecs": -1}, unknown={"a": [1]}),
        register("WEB", "w5", homePageUrl="http://h/", statusPageUrl="http://h/s", healthCheckUrl="http://h/h"),
        register("WEB", "w6", overriddenstatus="DOWN", secureVipAddress="one,two", vipAddress="two,three"),
        register("WEB", "w7", overriddenStatus="OUT_OF_SERVICE", appGroupName="g", secureHealthCheckUrl="https://h/"),
        register("WEB", "w8", metadata={"@class": "java.util.Collections$EmptyMap"}),
        register("WEB", None, hostName="amazon", dataCenterInfo=amazon | {"metadata": known}),
        register("WEB", "w9", dataCenterInfo=amazon),
        Call("POST", "apps/WEB", xml, body.format('class="com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo"')),
        Call("POST", "apps/WEB", xml, body.replace("x1", "x2").replace("{0}", "")),
        Call("POST", "apps/WEB", xml, "<instance><app>web</app></instance>"),
        Call("POST", "apps/WEB", xml, "<instance>"),
        Call("GET", "apps/WEB", JSON),
        Call("GET", "apps/WEB", XML),
        Call("GET", "vips/two", JSON),
        Call("GET", "svips/two", JSON),
        Call("GET", "instances/i-1", JSON),
        # This registration is older than the stored one.
        register("WEB", "w2", lastDirtyTimestamp=EARLY - 1, ipAddr="10.0.0.9"),
        Call("GET", "apps/WEB/w2", JSON),
    ]
    compare(ours, eureka, script)


@pytest.mark.parametrize("reported", ["UP", "DOWN", "STARTING", "OUT_OF_SERVICE", "UNKNOWN"])
def test_status_override_precedence(ours: str, eureka: Original[Eureka], reported: str) -> None:
    app = f"S{reported}"
    read, heartbeat = Call("GET", f"apps/{app}/i", JSON), Call("PUT", f"apps/{app}/i?lastDirtyTimestamp={EARLY}")
    script = [register(app, "i", status=reported), read, heartbeat, read]
    for value in ("OUT_OF_SERVICE", "UP", "DOWN", "STARTING", "UNKNOWN"):
        script += [
            Call("PUT", f"apps/{app}/i/status?value={value}"),
            read,
            heartbeat,
            read,
            register(app, "i", status=reported),
            read,
            register(app, "i", status="UP"),
            read,
            Call("DELETE", f"apps/{app}/i/status?value=UP"),
            read,
            heartbeat,
            register(app, "i", status=reported),
            read,
            Call("PUT", f"apps/{app}/i/status?value={value}"),
            Call("DELETE", f"apps/{app}/i/status"),
            read,
            heartbeat,
            register(app, "i", status=reported),
            read,
        ]
    compare(ours, eureka, script)


def test_overrides_and_metadata(ours: str, eureka: Original[Eureka]) -> None:
    read = Call("GET", "apps/META/i", JSON)
    script = [
        register("META", "i"),
        Call("PUT", "apps/META/i/metadata?a=1&a=2&b="),
        read,
        Call("PUT", "apps/META/i/metadata"),
        Call("PUT", "apps/META/i/metadata?a=%26%20%C3%A9"),
        read,
        Call("PUT", "apps/META/none/metadata?a=1"),
        Call("PUT", "apps/META/i/status"),
        Call("PUT", "apps/META/i/status?value=ODD"),
        Call("PUT", "apps/META/none/status?value=UP"),
        Call("DELETE", "apps/META/none/status"),
        Call("DELETE", "apps/META/i/status?value=ODD"),
        Call("PUT", f"apps/META/i/status?value=OUT_OF_SERVICE&lastDirtyTimestamp={LATER}"),
        read,
        Call("PUT", f"apps/META/i?lastDirtyTimestamp={LATE}"),
        Call("PUT", f"apps/META/i?lastDirtyTimestamp={LATER}"),
        Call("PUT", "apps/META/i?lastDirtyTimestamp=odd"),
        read,
        Call("POST", "apps/META/i"),
        Call("PUT", "apps/META"),
        Call("DELETE", "apps"),
        Call("GET", "apps/META/i/status"),
        Call("GET", "apps/META/i/odd"),
        Call("GET", "odd"),
    ]
    compare(ours, eureka, script)


def test_content_negotiation(ours: str, eureka: Original[Eureka]) -> None:
    script = [register("SHAPE", "i", metadata={"a": "b"}), register("SHAPE", "j", asgName="g", secureVipAddress="s")]
    accepts = [
        "application/json",
        "application/xml",
        "*/*",
        "application/*",
        "text/plain",
        "text/html, application/xml;q=0.9",
        "application/*+json",
        "application/json, text/plain, */*",
    ]
    for path in ("apps", "apps/SHAPE", "apps/SHAPE/i", "vips/shape", "vips/none"):
        for accept in accepts:
            script += [Call("GET", path, {"Accept": accept}), Call("GET", path, {"Accept": accept} | COMPACT)]
    packed = {"Accept-Encoding": "gzip, deflate"}
    for path in ("apps/", "apps/SHAPE", "apps/SHAPE/i", "vips/shape"):
        script += [Call("GET", path, packed), Call("GET", path, packed | JSON)]
    script += [Call("PUT", "apps/SHAPE/i/status?value=OUT_OF_SERVICE"), *all_reads("SHAPE", "i")]
    compare(ours, eureka, script)


def test_delta_contains_recent_changes(ours: str, eureka: Original[Eureka]) -> None:
    new, newer = "NEW", "NEWER"

    def without_other_tests(response: Response) -> Response:
        if not isinstance(response.body, dict):
            return response
        found = response.body["applications"]
        own = [app for app in found["application"] if app["name"] in (new, newer)]
        return response._replace(body=found | {"application": own, "versions__delta": "some number"})

    script = [
        register(new, "i"),
        register(new, "j", status="STARTING"),
        register(newer, "i"),
        register(new, "j", lastDirtyTimestamp=LATE),
        Call("PUT", f"apps/{new}/i/status?value=OUT_OF_SERVICE"),
        Call("PUT", f"apps/{new}/i/metadata?a=b"),
        Call("DELETE", f"apps/{new}/i/status?value=UP"),
        Call("DELETE", f"apps/{newer}/i"),
        Call("DELETE", f"apps/{new}/j"),
        register(new, "j"),
    ]
    deltas = [Call("GET", "apps/delta", headers) for headers in (JSON, JSON | COMPACT)]
    compare(ours, eureka, [call for change in script for call in (change, *deltas)], without_other_tests)


def test_peer_replication_requests(ours: str, eureka: Original[Eureka]) -> None:
    def batch(*items: dict[str, object]) -> Call:
        known = {"appName": "PEER", "id": "i", "lastDirtyTimestamp": EARLY, "status": "UP"}
        return Call("POST", "peerreplication/batch/", JSON, {"replicationList": [known | item for item in items]})

    info = instance("PEER", "i")["instance"]
    read = Call("GET", "apps/PEER", JSON)
    script = [
        batch(),
        batch({"action": "Heartbeat"}, {"action": "Cancel"}, {"action": "StatusUpdate"}),
        batch({"action": "Register", "instanceInfo": info}, {"action": "Heartbeat"}),
        read,
        batch({"action": "Heartbeat", "lastDirtyTimestamp": EARLY - 1}),
        batch({"action": "Heartbeat", "lastDirtyTimestamp": LATE}),
        batch({"action": "Heartbeat", "lastDirtyTimestamp": LATE, "overriddenStatus": "OUT_OF_SERVICE"}),
        read,
        batch({"action": "Heartbeat"}),
        read,
        batch({"action": "StatusUpdate", "status": "DOWN"}),
        read,
        batch({"action": "DeleteStatusOverride", "status": "UP", "lastDirtyTimestamp": LATE}),
        read,
        batch({"action": "Register", "instanceInfo": info | {"ipAddr": "10.0.0.2", "lastDirtyTimestamp": LATER}}),
        batch({"action": "Register", "instanceInfo": info | {"hostName": None}, "id": "j"}),
        read,
        Call("PUT", f"apps/PEER/i?lastDirtyTimestamp={EARLY}", JSON | PEER),
        Call("PUT", f"apps/PEER/i?lastDirtyTimestamp={EARLY}", PEER),
        Call("POST", "apps/PEER", PEER, {"instance": info | {"status": "OUT_OF_SERVICE", "lastDirtyTimestamp": LATER}}),
        read,
        batch({"action": "Odd"}),
        Call("POST", "peerreplication/batch/", JSON, {}),
        Call("POST", "peerreplication/batch/", JSON, "{"),
        batch({"action": "Heartbeat"})._replace(headers={}),
        batch({"action": "Cancel"}, {"action": "Cancel"}),
        read,
    ]
    compare(ours, eureka, script)
