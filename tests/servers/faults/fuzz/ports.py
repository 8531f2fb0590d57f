"""Generates the fuzzer's input for each port. The same seed gives the same input.

A conversation is a list of frames, either encoded by Quorate with random contents or recorded from real clients
(``recording``). ``corrupt`` mutates its structure and its bytes. Administrative requests are excluded, and so are
Byzantine messages that Paxos does not tolerate: both would legitimately change the state that the test checks.
"""

import json
import struct
from collections.abc import Sequence
from random import Random

from tests.servers.faults.fuzz.commands import IDS, command
from tests.servers.faults.fuzz.extra_nodes import SECRET
from tests.servers.faults.fuzz.frames import mutated
from tests.servers.faults.fuzz.json_bodies import BODIES, INSTANCE, READS, mutate_json
from tests.servers.faults.fuzz.sentinel_requests import request as sentinel_request
from tests.servers.unit.kafka.protocol.random_messages import message

from quorate.servers.consensus.paxos import wire as peers
from quorate.servers.consensus.paxos.messages import (
    Accepted,
    Heartbeat,
    Message,
    Nack,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadReply,
    ReadRequest,
    ballot_of,
)
from quorate.servers.kafka.protocol import Api, encode_request
from quorate.servers.kafka.protocol.apis import VERSIONS
from quorate.servers.kafka.protocol.schema import schema
from quorate.servers.kv.protocol import wire
from quorate.servers.sentinel.protocol.resp import command as resp

GUEST = 9
"""No cluster has a member with this ID or a higher one."""
NESTED = "[" * 2000
ADMINISTRATION = (
    "ALTER",
    "CREATE_TOPICS",
    "CREATE_PARTITIONS",
    "DELETE",
    "UPDATE",
    "REGISTER",
    "REGISTRATION",
    "VOTER",
    "ASSIGN",
    "BROKER_HEARTBEAT",
)
"""Parts of the names of the Kafka requests that change a cluster."""
SENTINEL_ADMINISTRATION = (
    b"shutdown",
    b"acl",
    b"pause",
    b"kill",
    b"monitor",
    b"remove",
    b"set",
    b"reset",
    b"simulate-failure",
    b"failover",
    b"debug",
    b"config",
)


def corrupt(random: Random, conversation: Sequence[bytes], sized: bool) -> bytes:
    """Join the frames after dropping, repeating, reordering and mutating some of them.

    If ``sized`` is true, frames start with their length. The length is usually corrected after a mutation, so that the
    frame gets past the framing layer.
    """
    found = list(conversation)
    for _ in range(random.choice((0, 0, 1, 1, 2))):
        at, other = random.randrange(len(found)), random.randrange(len(found))
        match random.randrange(3):
            case 0 if len(found) > 1:
                del found[at]
            case 1:
                found.insert(other, found[at])
            case _:
                found[at], found[other] = found[other], found[at]
    for at, frame in enumerate(found):
        if random.random() < 0.4:
            damaged = mutated(random, frame)
            if sized and len(damaged) > 4 and random.random() < 0.7:
                damaged = (len(damaged) - 4).to_bytes(4) + damaged[4:]
            found[at] = damaged
    return b"".join(found)


def _json(random: Random, whole: object) -> str:
    return NESTED if random.random() < 0.03 else json.dumps(mutate_json(random, whole))


def split_frames(stream: bytes) -> list[bytes]:
    """Split a stream into its length-prefixed frames."""
    found = []
    while stream:
        end = 4 + int.from_bytes(stream[:4])
        found.append(stream[:end])
        stream = stream[end:]
    return found


def _kafka_apis() -> list[Api]:
    found = []
    for api in VERSIONS:
        try:
            schema(_kafka_name(api))
        except KeyError:
            continue
        if not any(word in api.name for word in ADMINISTRATION):
            found.append(api)
    return found


def _kafka_name(api: Api) -> str:
    return api.name.title().replace("_", "") + "Request"


KAFKA_APIS = _kafka_apis()


def kafka_requests(random: Random) -> list[bytes]:
    found = []
    for number in range(random.randint(1, 4)):
        api = random.choice(KAFKA_APIS)
        oldest, newest, _ = VERSIONS[api]
        version = random.randint(oldest, newest)
        contents = message(random, _kafka_name(api), version)
        if "allow_auto_topic_creation" in contents:
            contents["allow_auto_topic_creation"] = False
        found.append(encode_request(api, version, number, "fuzz", contents))
    return found


def store_requests(random: Random) -> list[bytes]:
    found = [wire.request(0, wire.HELLO, wire.MAGIC + bytes((random.choice((1, 2, wire.VERSION, wire.VERSION, 9)),)))]
    for number in range(1, random.randint(2, 6)):
        key, end = random.choice((b"", b"a", b"b/c")), random.choice((b"", b"b", b"\xff"))
        bodies = {
            wire.WRITE: wire.U32.pack(0),
            wire.GET: wire.GET_HEAD.pack(random.choice((0, 1 << 63)), random.choice((0, 0, 5))) + key,
            wire.LIST: wire.LIST_HEAD.pack(0, 0, random.choice((0, 1)), random.randrange(3))
            + wire.pack_range(key, end),
            wire.WATCH: wire.U64.pack(random.choice((1, 50))) + wire.pack_range(key, end),
            wire.KEEP_ALIVE: bytes(8),
            wire.TURN: wire.U16.pack(1) + b"a",
            wire.STATUS: b"",
            wire.INTENTS: b"",
            wire.OUTCOME: random.choice(IDS),
            random.randrange(20): random.randbytes(random.randrange(40)),
        }
        op = random.choice(list(bodies))
        found.append(wire.request(number, op, bodies[op] + (command(random) if op == wire.WRITE else b"")))
    return found


def sentinel_requests(random: Random) -> list[bytes]:
    words = [sentinel_request(random) for _ in range(random.randint(2, 5))]
    allowed = [request for request in words if not any(word in SENTINEL_ADMINISTRATION for word in request)]
    return [resp(*request) for request in [*allowed, [b"ping"]]]


def http_requests(random: Random) -> list[bytes]:
    found = []
    for _ in range(random.randint(1, 4)):
        if random.random() < 0.4:
            path = random.choice(
                [f"/v1/{read}" for read in READS] + ["/", "/eureka/apps", "/metrics", "/v1/kv/?recurse"]
            )
            found.append(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
            continue
        name = random.choice([*BODIES, "eureka"])
        method, path, whole = (
            ("POST", "/eureka/apps/FUZZ", {"instance": INSTANCE})
            if name == "eureka"
            else ("POST" if name == "query" else "PUT", f"/v1/{name}", BODIES[name])
        )
        body = _json(random, whole)
        head = (
            f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: "
            f"{len(body)}\r\n\r\n"
        )
        found.append(f"{head}{body}".encode())
    return found


def _rarely(random: Random, expensive: str, others: Sequence[str]) -> str:
    """Pick the expensive path rarely. A full metrics page costs ten other requests and always runs the same code."""
    return expensive if random.random() < 0.03 else random.choice(others)


def admin_requests(random: Random) -> list[bytes]:
    names = ("", "/ruok", "/configuration", "/connections", "/watches", "/leader", "/nosuch", "/ruok?" + "a=b&" * 50)
    paths = [_rarely(random, "/monitor", names) for _ in range(3)]
    return [f"GET /commands{path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() for path in paths]


def peer_frames(random: Random, guest: int, to: int) -> list[bytes]:
    """Return valid Paxos messages about the ballots of the sender and of the receiver."""

    def index() -> int:
        return random.choice((0, 1, 2, 100, 1 << 31, 1 << 62))

    round_ = random.choice((0, 1, 1, 2, 1 << 20, 1 << 40))
    own, others = ballot_of(round_, guest), ballot_of(round_, to)
    messages: list[Message] = [
        Probe(own),
        ProbeReply(others, random.random() < 0.5, own),
        Prepare(own, 0, index(), 0),
        Promise(others, 0, 0, 0, 1, ()),
        Accepted(others, index()),
        Nack(others, own),
        ReadRequest(index()),
        ReadReply(index(), index()),
    ]
    found = [peers.frame(peers.pack(each)) for each in random.choices(messages, k=3)]
    found.append(peers.frame(peers.pack(Heartbeat(own, index(), index()))))
    return found


def kafka_login(random: Random) -> list[bytes]:
    mechanism, *tokens = random.choice(
        (
            ("PLAIN", f"\0fuzz\0{SECRET}"),
            ("PLAIN", "other\0fuzz\0wrong"),
            ("SCRAM-SHA-256", "n,,n=fuzz,r=abc", "c=biws,r=abc,p=AAAA"),
            ("OAUTHBEARER", "n,,\1auth=Bearer a.b.c\1\1"),
        )
    )
    found = [encode_request(Api.SASL_HANDSHAKE, random.choice((0, 1, 1, 1)), 0, "fuzz", {"mechanism": mechanism})]
    for token in tokens:
        contents = {"auth_bytes": mutated(random, token.encode()) if random.random() < 0.5 else token.encode()}
        found.append(encode_request(Api.SASL_AUTHENTICATE, random.randrange(3), 0, "fuzz", contents))
    return found + kafka_requests(random)


def _http(method: str, path: str, body: str = "", header: str = "Accept: */*", host: str = "localhost") -> bytes:
    return f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n{header}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def scrapes(random: Random) -> list[bytes]:
    methods = ("GET", "GET", "GET", "HEAD", "POST", "TRACE", "OPTIONS", "CONNECT")
    paths = ("/other?name[]=a&name[]=%00", "/health", "/", "/%ff", "*", "http://localhost/metrics")
    hosts = ("localhost", "localhost", "127.0.0.1:1", "[::1", "other.example", "", "a:\xb2")
    headers = (
        "Accept: application/openmetrics-text;version=1.0.0,*/*;q=0.1",
        "Accept-Encoding: gzip",
        "User-Agent: Prometheus/3.0",
        "Origin: null",
        "Expect: 100-continue",
        "Transfer-Encoding: chunked",
        "Connection: upgrade\r\nUpgrade: h2c",
        "Connection: close",
    )
    rest = (("", "", "1\r\na\r\n0\r\n\r\n"), headers, hosts)
    page = random.choice(("/metrics", "/metrics?name[]=a&name[]=%00"))
    return [
        _http(random.choice(methods), _rarely(random, page, paths), *map(random.choice, rest))
        for _ in range(random.randint(1, 3))
    ]


def dns_question(random: Random) -> bytes:
    """Return a DNS query, which may already be mutated."""
    first = random.choice(
        (b"judged", b"judged", b"a.judged", b"_judged._tcp", b"_._", b"0a000001", b"0a", b"\xff\0", b"a" * 63)
    )
    kind = random.choice((b"service", b"service", b"node", b"query", b"addr", b"connect"))
    domain = random.choice((b"consul", b"consul", b"dc1.CONSUL", b"other.consul", b"in-addr.arpa"))
    labels = b".".join((first, kind, domain)).split(b".")[random.choice((0, 0, 0, 0, 1, 2, 9)) :]
    question = b"".join(bytes((len(label),)) + label for label in labels) + b"\0"
    question += struct.pack(">HH", random.choice((1, 1, 2, 6, 12, 16, 28, 33, 33, 252, 255)), random.choice((1, 1, 3)))
    count, extended = random.choice((1, 1, 1, 1, 0, 2)), random.randrange(2)
    flags = random.choice((0, 0x100, 0x100, random.getrandbits(16)))
    options = struct.pack(">xHHIH", 41, random.choice((0, 512, 4096, 65535)), random.choice((0, 0x8000, 1 << 16)), 0)
    whole = struct.pack(">6H", 1, flags, count, 0, 0, extended) + question * count + options * extended
    return mutated(random, whole) if random.random() < 0.6 else whole


def dns_questions(random: Random) -> list[bytes]:
    questions = [dns_question(random) for _ in range(random.randint(1, 3))]
    return [len(question).to_bytes(2) + question for question in questions]


def member_requests(random: Random) -> list[bytes]:
    """Return requests of ``quorate member`` and ``quorate backup`` about members that do not exist."""
    numbers = ("0", "48888", "48888", "-8", "88888", "9" * 19, "9" * 30, "", "%C2%B2")
    found = []
    for _ in range(random.randint(1, 3)):
        one, other = random.choices(numbers, k=2)
        add = f"members/{one}?timeout_ms={random.choice(('0', '1', '20'))}"
        path = random.choice(("status", add, add, f"leader/{one}", f"snapshot?index={one}&offset={other}"))
        body = _json(random, {"peer": "127.0.0.1:1", "client": "127.0.0.1:1"})
        found.append(_http(random.choice(("GET", "PUT", "PUT", "DELETE")), f"/quorate/v1/{path}", body))
    return found


def fault_requests(random: Random) -> list[bytes]:
    """Return requests of ``quorate fault``, except those that would inject a fault."""
    requests = (
        {"do": random.choice(("members", "heal", "may_reset", "nosuch"))},
        {"do": random.choice(("kill", "stop", "pause", "cut", "delay")), "member": "nosuch", "others": ["a"], "ms": 1},
        {"do": random.choice(("serve", "resume", "start")), "member": "kv/1", "members": ["kv/leader"]},
        {"do": "advance", "service": random.choice(("nosuch", "sentinel")), "seconds": 1},
    )
    request = random.choice(requests)
    return [f"{_json(random, request)}\n".encode() for _ in range(2)]
