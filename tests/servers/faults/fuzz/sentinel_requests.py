"""Generates Sentinel requests with every command and every kind of argument, repeatable by seed."""

from random import Random

from quorate.servers.sentinel.server.command_table import ALL

STRANGE = (
    b"",
    b" ",
    b"a b",
    b"\xff\xfe",
    b"\0",
    b"\r\n",
    "é٣".encode(),
    "٣".encode(),
    b"x" * 5000,
    b"a" * 40,
    b"#" + b"a" * 64,
)
USUAL = """
* m M n default joe [ \\ 0 1 -1 2 6379 65536 +1 01 1_0 999999999999999999 9999999999999999999
99999999999999999999999999999 1e3
10.0.0.1 ::1 localhost 1.2.3 10.0.0.1:6379 127.0.0.1:50000 __sentinel__:hello +sdown +switch-master ?sdown*
yes no on off reset get set all skip help coordinated crash-after-election auth setname ping sentinel masters
id type addr user skipme normal pubsub filterby aclcat pattern optin bcast prefix
quorum down-after-milliseconds failover-timeout parallel-syncs auth-pass rename-command notification-script
announce-ip announce-port resolve-hostnames loglevel info-period ping-period tilt-trigger
>x <x nopass +@all -@all +@admin -@dangerous +@connection +ping|x ~* ~a %R~a &* &a (+ping ~a) () +| %
"""
WORDS = (*STRANGE, *USUAL.encode().split())


def hello(random: Random) -> bytes:
    fields = [b"10.0.0.9", b"26379", b"b" * 40, b"3", b"m", b"10.0.0.1", b"6379", b"0"]
    for _ in range(random.randrange(4)):
        fields[random.randrange(len(fields))] = random.choice(WORDS)
    return b",".join(fields[: random.choice((8, 8, 8, 8, 7, 0))])


def request(random: Random) -> list[bytes]:
    name = random.choice(list(ALL))
    words = name.encode().split(b"|")
    arity = abs(ALL[name].arity)
    count = max(0, arity - len(words) + random.choice((0, 0, 0, 0, 1, 2, 3, -1)))
    if name == "publish" and random.random() < 0.9:
        return [*words, b"__sentinel__:hello", hello(random)]
    return words + [random.choice(WORDS) for _ in range(count)]
