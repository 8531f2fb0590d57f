"""Draws docs/images/mechanism-*.svg from simulation traces, in English and Chinese. ``make diagrams`` runs it.

A trace is searched as lines of the form ``send m1>m2 Prepare ballot 1.1`` or ``commit m1> 1:7``. Patterns are regular
expressions that match the start of a line. ``<name>`` stands for a word, which is the same in all of a diagram's
patterns. A diagram shortens labels and omits events, but it does not add or reorder any.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from html import escape
from pathlib import Path
from random import Random
from typing import Final, NamedTuple
from unicodedata import east_asian_width

from lab.checkers.history import History, Operation
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.run import Run
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.trace import Event
from lab.simulation.engine.trace_format import SEPARATOR
from lab.simulation.protocols import load
from lab.simulation.zookeeper import options as zab_options
from lab.simulation.zookeeper.client import ZooKeeperClient
from lab.simulation.zookeeper.member import CLIENT_PORT, address_of
from lab.simulation.zookeeper.world import World
from quorate.common.time_units import MILLISECOND, SECOND

IMAGES: Final = Path(__file__).parent.parent / "docs/images"
SEEDS: Final = range(1, 11)
"""Each diagram shows the first of these runs that has its excerpts."""
NO_FAULTS: Final[dict[str, object]] = {"enabled": [], "delay": MILLISECOND, "duration": 2 * SECOND}
CALM: Final = NO_FAULTS | {"split": 0.0, "batching": 0.0, "drift_ppm": 0, "disk_latency": MILLISECOND}
NOTE: Final = "# "
"""The prefix of a label that is drawn as a note on the event's lane, not as an arrow."""
GAP_MAX: Final = 600
"""The maximum number of lines between the matches of two consecutive patterns."""

Words = dict[str, str]


class Diagram(NamedTuple):
    """The definition of one picture."""

    trace: Callable[[int], Sequence[Event]]
    """Returns the trace of a seed."""
    lanes: dict[str, str]
    """The title of each lane, from left to right. A key is a ``<name>`` of the patterns, or a machine's name."""
    excerpts: list[list[str]]
    """For each excerpt, patterns that must match in this order. It extends from the first match to the last."""
    labels: list[tuple[str, str]]
    """Patterns, and the label of each event that matches. All other events are omitted."""


class Row(NamedTuple):
    """An arrow between two lanes, or a note if they are the same."""

    time: int
    source: int
    target: int
    label: str


# ---- traces


def simulate(seed: int, protocol: str, base: dict[str, object], **options: object) -> Sequence[Event]:
    result = load(protocol).run(seed, base | options, True)
    assert not result.failure, result.failure
    return result.trace or ()


class Ensemble:
    """Three simulated ZooKeeper members with a directed workload, because the random one is too busy to read."""

    def __init__(self, seed: int) -> None:
        plain = {"voters": 3, "observers": 0, "tick": 500 * MILLISECOND, "blind": False, "snap_count": 1000}
        options = zab_options.complete(seed, CALM | zab_options.GLOBAL_SESSIONS | plain)
        self.world = World(seed, options, True)
        self._run = Run(self.world, options)
        for sid in self.world.members:
            self.world.start(sid)
        self.wait(2 * SECOND)

    def wait(self, duration: int = 50 * MILLISECOND) -> Sequence[Event]:
        """Run for this time, and return the trace so far."""
        self._run.run_until(self.world.scheduler.now + duration)
        assert not self.world.failure, self.world.failure
        return self.world.trace.events or ()

    def client(
        self, react: Callable[[ZooKeeperClient, Operation], None] | None = None, sid: int = 0
    ) -> ZooKeeperClient:
        """Connect a client to the member ``sid``, or to the leader. ``react`` gets its results and watch events."""
        number = len(self.world.client_machines) + 1
        env, name = self.world.client_machine(number).start(Random(number)), f"c{number}"
        servers = [(address_of(sid or self.world.leader()), CLIENT_PORT)]

        def ended(operation: Operation) -> None:
            if react is not None:
                react(client, operation)

        client = ZooKeeperClient(env, RandomStream(self.world.seed, name), name, servers, 2000, History(), ended)
        client.start()
        self.wait()
        return client


def submit(client: ZooKeeperClient, name: str, path: str, **arguments: object) -> None:
    def send() -> None:
        client.submit(name, path, arguments)

    client.run_in_process(send)


def zab_trace(seed: int) -> Sequence[Event]:
    ensemble = Ensemble(seed)
    submit(ensemble.client(sid=ensemble.world.leader() % 3 + 1), "create", "/x", data="")
    return ensemble.wait()


def optimistic_trace(seed: int) -> Sequence[Event]:
    def increment(client: ZooKeeperClient, done: Operation) -> None:
        if done.name == "get":
            data, version = str(int(done.result["data"]) + 1), done.result["stat"]["version"]
            client.submit("set", "/count", {"data": data, "version": version})
        elif done.outcome == "fail":
            client.submit("get", "/count", {"watch": False})

    ensemble = Ensemble(seed)
    submit(ensemble.client(), "create", "/count", data="10")
    for client in ensemble.client(increment), ensemble.client(increment):
        submit(client, "get", "/count", watch=False)
    return ensemble.wait()


def registry_trace(seed: int) -> Sequence[Event]:
    def watch(client: ZooKeeperClient, done: Operation) -> None:
        if done.name in ("create", "event"):
            client.submit("children", "/web", {"watch": True})

    ensemble = Ensemble(seed)
    world, instances = ensemble.world, {name: ensemble.client() for name in "ab"}
    submit(ensemble.client(watch), "create", "/web", data="")
    for name, instance in instances.items():
        ensemble.wait()
        submit(instance, "create", f"/web/{name}", data="", ephemeral=True)
    ensemble.wait()
    world.trace.note(world.scheduler.now, kinds.CRASH, world.client_machines[0].name)
    world.client_machines[0].end(False)
    return ensemble.wait(4 * SECOND)


# ---- diagrams

# fmt: off
DIAGRAMS: Final = {
    "2pc": Diagram(
        lambda seed: simulate(
            seed, "txn", NO_FAULTS, processes=1, strands=1, postgres=1, mariadb=1, kafka=False, transactions=3,
            read_only=0.0, effects=0.0, ends_itself=0.0, riding=0.0,
        ),
        {"log": "decision log", "p0": "coordinator", "pg0": "PostgreSQL", "my0": "MariaDB"},
        [["send p0>log horizon"],  # Only the first transaction has this read. Show the second one.
         ["client p0> commit <id>", "send p0>log write decision COMMIT <id>", "client p0> told committed <id>"]],
        [
            (r"send \S+ (PREPARE TRANSACTION|XA PREPARE|vote yes|COMMIT PREPARED|XA COMMIT|OK)", r"\1"),
            ("client p0> commit", "# commit() is called"),
            ("send p0>log write decision COMMIT <id>", "write decision: COMMIT"),
            ("deliver log>p0", "# the outcome is final"),
            ("commit .* committed", "# committed"),
            ("client p0> told committed <id>", "# commit() returns"),
        ],
    ),
    "optimistic": Diagram(
        optimistic_trace,
        {"c2": "client A", "<server>": "ZooKeeper", "c3": "client B"},
        [["send c2><server> getData", "send .* BAD_VERSION", "send .* OK, version 2"]],
        [
            (r"send \S+ (getData \S+)", r"\1"),
            (r"send .* OK, '(\d+)' (version \d+)", r"\1, \2"),
            (r"send \S+ (setData \S+) '(\d+)' (if version \d+)", r"\1 = \2, \3"),
            (r"send .* (OK, version \d+)", r"\1"),
            ("send .* reply .* BAD_VERSION", "# the version is no longer 0"),
            ("send .* BAD_VERSION", "BadVersion"),
        ],
    ),
    "paxos": Diagram(
        lambda seed: simulate(
            seed, "paxos", CALM, members=3, accept_quorum=0, clients=1, holders=0, lease=0, requests=50,
            heartbeat=50 * MILLISECOND, election_timeout=200 * MILLISECOND,
        ),
        {"c1": "client", "<a>": "acceptor", "<leader>": "proposer (leader)", "<b>": "acceptor"},
        [
            ["send <leader>><a> Prepare", "send <leader>><b> Prepare", "role <leader>> leads",
             "send .* Accepted"],
            ["send c1><leader> put", "commit <leader>> <index>", r"commit \w+> <index>", r"commit \w+> <index>"],
        ],
        [
            (r"send \S+ ((?:Prepare|Promise) ballot [\d.]+)", r"\1"),
            (r"send \S+ (AcceptSync ballot \S+) index 1\.\.2", r"\1\nindex 1, 2 (no-op, members)"),
            (r"send \S+ (Accept ballot \S+ index \d+)", r"\1"),
            (r"send \S+ (Accepted ballot \S+) last (\d+)", r"\1 index \2"),
            ("role .* leads", "# ready to serve"),
            (r"send \S+ Accept ballot \S+ decided (\d+)", r"Accept: decided \1 (commit)"),
            (r"send \S+ put (\S+)", r"put \1"),
            (r"commit \S+ (\d+)", r"# apply index \1"),
            (r"send \S+ OK", "OK"),
        ],
    ),
    "zab": Diagram(
        zab_trace,
        {"c1": "client", "<near>": "follower", "<leader>": "leader", "<far>": "follower"},
        [["send c1><near> create /x", "send <near>><leader> REQUEST", "send <near>><leader> ACK",
          "send <far>><leader> ACK", "send <near>>c1 reply", "commit <far>>"]],
        [
            (r"send \S+ ((?:REQUEST )?create /x)", r"\1"),
            (r"send \S+ (PROPOSAL|ACK|COMMIT) 0x(\w+)0000000(\w)", r"\1 zxid \2:\3"),
            ("write ", "# fsync"),
            ("commit <leader>>", "# a majority has it: apply"),
            ("commit (?!<leader>)", "# apply"),
            (r"send \S+ reply .* OK", "OK"),
        ],
    ),
    "kafka": Diagram(
        lambda seed: simulate(
            seed, "kafka", CALM, nodes=3, apart=False, partitions=1, producers=1, consumers=0, transactors=0, members=0,
            assigned=0, busy=False, think=200 * MILLISECOND, duration=SECOND,
        ),
        {"<producer>": "producer", "<a>": "follower", "<leader>": "leader", "<b>": "follower"},
        [["send <a>><leader> Fetch .* offset <old>]", "send <b>><leader> Fetch .* offset <old>]",
          "send <producer>><leader> Produce", "send <leader>><a> Fetch response .* record <old>,",
          "send <a>><leader> Fetch .* offset <new>]", "send .* Produce response .* offset <old>]",
          "send .* no records, high watermark <new>]", "send .* no records, high watermark <new>]"]],
        [
            (r"send \S+ Fetch \[partition 0: (offset \d+)", r"Fetch \1"),
            (r"send \S+ (Produce acks=all)", r"\1"),
            (r"send \S+ Fetch response \[partition 0: (.*), (.*)]", r"response: \1,\n\2"),
            ("send .* Produce response .* offset <old>]", "# the whole ISR has record <old>: high watermark <new>"),
            ("send .* Produce response .* offset <old>]", "response: offset <old>"),
        ],
    ),
    "sentinel": Diagram(
        lambda seed: simulate(
            seed, "sentinel", CALM, sentinels=3, replicas=2, quorum=2, strict=False, again=True, writers=0,
            residents=False, priorities=False, down_after=SECOND, duration=6 * SECOND, sync_delay=0, loading=0,
        ),
        {"<peer>": "sentinel B", "<leader>": "sentinel A", "<new>": "replica 1", "<other>": "replica 2",
         "<old>": "master"},
        [["crash <old>>", r"role <leader>> \+sdown",
          r"send <peer>><leader> reply \[1, \*", r"role <leader>> \+odown",
          r"role <leader>> \+try-failover", r"send <leader>><peer> SENTINEL .* 1 <id>$",
          r"send <peer>><leader> reply \[1, <id>", r"role <leader>> \+elected-leader",
          "send <leader>><new> SLAVEOF NO ONE", "send <leader>><other> SLAVEOF", r"role <leader>> \+switch-master"]],
        [
            ("crash ", "# crashes"),
            (r"role \S+ \+sdown master", "# sdown: no PONG"),
            (r"send <leader>><peer> SENTINEL (is-master-down-by-addr) .* 0 \*", r"\1"),
            (r"send <peer>><leader> reply \[1, \*", "down"),
            (r"role <leader>> \+odown .* #(quorum \S+)", r"# odown, \1"),
            (r"send <leader>><peer> SENTINEL (is-master-down-by-addr) .* (\d+) \w+$", r"\1\nvote for A, epoch \2?"),
            (r"send <peer>><leader> reply \[1, <id>, (\d+)", r"vote for A, epoch \1"),
            (r"role <leader>> \+elected-leader", "# elected"),
            (r"send \S+ SLAVEOF NO ONE", "SLAVEOF NO ONE\n(= REPLICAOF)"),
            ("send <new>><leader> reply INFO (role:master)", r"INFO: \1"),
            (r"send \S+ SLAVEOF \d", "SLAVEOF replica 1"),
            ("send <other>><new> PSYNC", "PSYNC"),
            ("send <new>><other> CONTINUE", "CONTINUE"),
            ("send <leader>><peer> PUBLISH .* of epoch 1", "hello: the master\nis replica 1"),
            (r"role \S+ \+switch-master", "# switch-master"),
        ],
    ),
    "registry": Diagram(
        registry_trace,
        {"c1": "instance a", "c2": "instance b", "<server>": "ZooKeeper", "c3": "watcher"},
        [["send c3><server> getChildren", "crash c1>", r"send <server>>c3 reply .* \[b]"]],
        [
            (r"send \S+ getChildren2 (\S+) watch", r"getChildren \1, watch"),
            (r"send .* OK, (\[.*])", r"children: \1"),
            (r"send \S+ (create \S+) ephemeral", r"\1, ephemeral"),
            (r"send \S+ reply .* OK$", "OK"),
            (r"send \S+ event CHILDREN_CHANGED (\S+)", r"NodeChildrenChanged \1"),
            ("crash ", "# crashes"),
            (r"send <server>>\w+ PROPOSAL \S+ closeSession", "# a's session expires: /web/a is deleted"),
        ],
    ),
}

CHINESE: Final = {
    "decision log": "决议日志", "coordinator": "协调者", "commit() is called": "调用 commit()", "vote yes": "投赞成票",
    "write decision: ": "写入决议：", "the outcome is final": "结果已确定", "committed": "已提交",
    "commit() returns": "commit() 返回",
    "client": "客户端", "version": "版本", "if version": "要求版本为", "the version is no longer": "版本已不是",
    "BadVersion": "BadVersion（版本冲突）",
    "acceptor": "接受者", "proposer (leader)": "提议者（Leader）", "ballot": "提案编号", "index": "日志",
    " (no-op, members)": "（空操作、成员列表）", "decided": "已选定到", " (commit)": "（提交）",
    "ready to serve": "可以对外服务", "apply": "执行", "apply index": "执行日志",
    "follower": "Follower", "leader": "Leader", "fsync": "落盘", "a majority has it: apply": "过半节点已确认：执行",
    "producer": "生产者", "offset": "位移", "response: ": "响应：", "no records": "没有消息", "record": "消息",
    "high watermark": "高水位", "the whole ISR has record": "ISR 都已收到消息",
    "sentinel": "哨兵", "replica": "从节点", "master": "主节点", "crashes": "宕机",
    "sdown: no PONG": "主观下线：PING 无响应", "down": "已下线", "odown, quorum": "客观下线，quorum",
    "vote for": "投票给", "epoch": "纪元", "elected": "当选", "(= REPLICAOF)": "（即 REPLICAOF）",
    "hello: the master": "hello：主节点", "is replica": "改为从节点", "switch-master": "切换主节点",
    "instance": "实例", "watcher": "Watcher", "watch": "注册 Watcher", "children: ": "子节点：",
    "ephemeral": "临时节点", "a's session expires: /web/a is deleted": "a 的会话过期：删除 /web/a",
}
"""The translation of each phrase in the titles and labels. The names of messages stay as they are on the wire."""
# fmt: on

_PHRASE: Final = re.compile(
    "|".join(
        # A phrase does not match inside a longer name, such as is-master-down-by-addr or role:master.
        r"(?<![\w:-])" * phrase[0].isalpha() + re.escape(phrase) + r"(?![\w-])" * phrase[-1].isalpha()
        for phrase in sorted(CHINESE, key=len, reverse=True)
    )
)


def chinese(text: str) -> str:
    """Return a title or a label in Chinese."""
    translated = _PHRASE.sub(lambda found: CHINESE[found[0]], text)
    return translated if translated == text else re.sub(r"(?<!\[\w), |,(?=\n)", "，", translated).replace(": ", "：")


# ---- searching

_NAME: Final = re.compile(r"<(\w+)>")


def fill(text: str, words: Words) -> str:
    return _NAME.sub(lambda name: words[name[1]], text)


def compile_pattern(pattern: str, words: Words) -> re.Pattern[str]:
    """Replace each ``<name>`` by its word if that is known, or else by a group that captures the word."""
    return re.compile(
        _NAME.sub(
            lambda name: rf"{re.escape(words[name[1]])}\b" if name[1] in words else rf"(?P{name[0]}[\w.:]+)", pattern
        )
    )


def search(lines: list[str], patterns: list[str], words: Words, starts: range) -> Iterator[tuple[int, int, Words]]:
    """Yield the first line, the last line and the words of each match of the patterns that begins in ``starts``."""
    pattern = compile_pattern(patterns[0], words)
    for at in starts:
        if found := pattern.match(lines[at]):
            known = words | found.groupdict()
            if len(patterns) == 1:
                yield at, at, known
                continue
            following = range(at + 1, min(at + GAP_MAX, len(lines)))
            yield from ((at, last, final) for _, last, final in search(lines, patterns[1:], known, following))


def select(diagram: Diagram, seed: int) -> list[Row | None]:
    """Return the rows of a diagram, with None between its excerpts.

    Raises:
        LookupError: the trace has no such excerpt, or a label is never used.
    """
    events = [event._replace(text=part) for event in diagram.trace(seed) for part in event.text.split(SEPARATOR)]
    lines = [f"{event.kind} {event.where}>{event.other} {event.text}" for event in events]
    words: Words = {}
    rows: list[Row | None] = []
    unused, last = {pattern for pattern, _ in diagram.labels}, -1
    for patterns in diagram.excerpts:
        excerpt = next(search(lines, patterns, words, range(last + 1, len(lines))), None)
        if excerpt is None:
            raise LookupError(f"the trace has no events that match {patterns} in this order")
        first, last, words = excerpt
        lanes = [fill(lane, words) for lane in diagram.lanes]
        rows += [None] if rows else []
        for event, line in zip(events[first : last + 1], lines[first : last + 1], strict=True):
            for pattern, label in diagram.labels:
                ends = event.where, event.where if label.startswith(NOTE) else event.other
                if set(ends) <= set(lanes) and (found := compile_pattern(pattern, words).match(line)):
                    unused.discard(pattern)
                    text = found.expand(fill(label.removeprefix(NOTE), words))
                    row = Row(event.time, lanes.index(ends[0]), lanes.index(ends[1]), text)
                    rows += [] if row in rows else [row]
    if unused:
        raise LookupError(f"no event of the excerpt matches {sorted(unused)}")
    return rows


# ---- drawing

_WIDTH, _MARGIN, _TOP, _LINE = 880, 70, 52, 16
_CHARACTER: Final = 7.3
"""An upper estimate of a character's mean width, in pixels."""
_STYLE: Final = (
    "text{font:13px Helvetica,Arial,sans-serif;fill:#1f2328;text-anchor:middle}"
    ".title{font-weight:bold}.time{font-size:11px;fill:#6e7781;text-anchor:end}"
)


def _box(x: int, y: int, text: str, color: str, style: str = "") -> str:
    """Return a line of text on a rectangle. ``y`` is the baseline."""
    width = sum(1 + (east_asian_width(character) in "WF") for character in text) * _CHARACTER + 20
    x = max(x, _MARGIN + 6 + round(width / 2))  # The times are left of the margin.
    return (
        f'<rect x="{x - width / 2:.0f}" y="{y - 16}" width="{width:.0f}" height="23" rx="4"'
        f' fill="{color}"/><text x="{x}" y="{y}" class="{style}">{escape(text)}</text>'
    )


def draw(titles: list[str], rows: list[Row | None]) -> str:
    """Return the SVG. Each arrow is drawn at the time at which its message is sent."""
    step = (_WIDTH - _MARGIN) // len(titles)
    xs = [_MARGIN + step // 2 + step * lane for lane in range(len(titles))]
    parts = [_box(x, 28, title, "#ddebff", "title") for x, title in zip(xs, titles, strict=True)]
    y, start, shown = _TOP, next(row.time for row in rows if row), ""
    for row in rows:
        if row is None:
            parts.append(f'<path d="M10 {y + 6}H{_WIDTH - 10}" stroke="#8c959f" stroke-dasharray="6 5"/>')
            y += _LINE
            continue
        source, target = xs[row.source], xs[row.target]
        if source == target:
            y += _LINE + 2
            parts.append(_box(source, y + 2, row.label, "#fff1b8"))
        else:
            sign = 1 if target > source else -1
            for text in row.label.split("\n"):
                y += _LINE
                parts.append(f'<text x="{source + sign * step // 2}" y="{y - 2}">{escape(text)}</text>')
            y += 4
            parts.append(
                f'<path d="M{source} {y}H{target - sign * 8}" stroke="#0b57b8" stroke-width="1.4"/>'
                f'<path d="M{target} {y}l{-sign * 10} -4v8z" fill="#0b57b8"/>'
                f'<circle cx="{source}" cy="{y}" r="2.5" fill="#0b57b8"/>'
            )
        time = f"{(row.time - start) / MILLISECOND:,.1f} ms"
        if time != shown:
            parts.append(f'<text x="{_MARGIN}" y="{y + 4}" class="time">{time}</text>')
        y, shown = y + 10, time
    y += _LINE
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{y}" viewBox="0 0 {_WIDTH} {y}">',
        f"<!-- Generated by scripts/diagrams.py. --><style>{_STYLE}</style>",
        f'<rect width="{_WIDTH}" height="{y}" fill="#fff"/>',
        *[f'<path d="M{x} 30V{y - 8}" stroke="#c4cbd3" stroke-width="1.5"/>' for x in xs],
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def render(name: str) -> dict[str, str]:
    """Return a diagram's SVG in each language, by file name. Raise LookupError if no seed gives its excerpts."""
    diagram, problems = DIAGRAMS[name], []
    for seed in SEEDS:
        try:
            rows = select(diagram, seed)
        except LookupError as error:
            problems.append(f"{name}, seed {seed}: {error}")
            continue
        titles = list(diagram.lanes.values())
        translated = [row and row._replace(label=chinese(row.label)) for row in rows]
        return {
            f"mechanism-{name}.svg": draw(titles, rows),
            f"mechanism-{name}.zh-CN.svg": draw([chinese(title) for title in titles], translated),
        }
    raise LookupError("\n".join(problems))


if __name__ == "__main__":
    for mechanism in DIAGRAMS:
        for file, svg in render(mechanism).items():
            (IMAGES / file).write_text(svg, encoding="utf-8")
