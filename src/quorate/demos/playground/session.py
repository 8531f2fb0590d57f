"""The data of a playground's page, as values that can be written as JSON. ``playground.js`` draws them."""

import ast
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from quorate.demos import MECHANISMS, page
from quorate.demos.events import Event, NodeState, as_json, term
from quorate.demos.playground.challenges import MODULES, load
from quorate.demos.playground.moves import Move, Verb
from quorate.demos.playground.world import Message, World
from quorate.errors import UsageError

MOVES_MAX: Final = 400
"""The length of a session. Undo replays it, and a URL holds it."""
SEPARATOR: Final = "."
_STEPS_SHOWN: Final = 60
_DEFINITIONS: Final = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)


def expand(world: World, script: str) -> list[str]:
    """Play the script of a ``Challenge``, and return its moves."""
    moves: list[Move] = []

    def play(move: Move) -> None:
        world.play(move)
        moves.append(move)

    for word in script.split():
        if word in ("deliver", "run"):
            while (move := world.next_move()) and (word == "run" or move.verb is Verb.DELIVER):
                play(move)
        else:
            play(Move.parse(word))
    return list(map(str, moves))


@cache
def describe_all() -> dict[str, dict[str, object]]:
    """Return the parts of each playground's page that no move changes, by its name."""
    return {name: describe(name) for name in MODULES}


def describe(name: str) -> dict[str, object]:
    """Return the parts of one playground's page that no move changes."""
    playground, challenges = load(name), []
    for challenge in playground.challenges:
        world = playground.world()
        texts = {key: term(getattr(challenge, key)) for key in ("title", "task", "hint", "insight")}
        moves = {"start": expand(world, challenge.start), "solution": expand(world, challenge.solution)}
        challenges.append(texts | moves)
    return {
        "title": term(MECHANISMS[name].title),
        "guarantee": term(playground.guarantee),
        "firstMove": term(playground.first_move),
        "note": term(playground.note),
        "name": name,
        "names": playground.world.names,
        "captions": {each: term(each) for each in playground.world.names},
        "lowerRow": playground.world.lower_row or playground.world.disks,
        "messageVerbs": playground.world.message_verbs,
        "challenges": challenges,
        "movesMax": MOVES_MAX,
    }


class _Session:
    """A world, and the moves that have led to it."""

    def __init__(self, name: str) -> None:
        self._challenges = load(name).challenges
        self.world: World = load(name).world()
        self.moves: list[str] = []
        self.solved = [False] * len(self._challenges)

    def play(self, text: str) -> None:
        """Make a move. Raises UsageError, and then changes nothing."""
        self.world.play(Move.parse(text))
        self.moves.append(text)
        goals = zip(self.solved, self._challenges, strict=True)
        self.solved = [was or bool(each.is_solved(self.world)) for was, each in goals]


_latest: Final[dict[str, _Session]] = {}
"""The last session of each playground. Most requests add one move to it. A thread removes it while it uses it."""


def replay(name: str, moves: str) -> dict[str, object]:
    """Return the state after these moves, which are joined by ``SEPARATOR``.

    The replay ends before a move that is malformed, not possible or beyond ``MOVES_MAX``. "played" counts the others.

    Raises:
        UsageError: The name is unknown.
    """
    if name not in MODULES:
        raise UsageError(f"there is no playground {name[:40]!r}, expected one of {', '.join(MODULES)}")
    texts = moves.split(SEPARATOR)[:MOVES_MAX] if moves else []
    session = _latest.pop(name, None)
    if session is None or session.moves != texts[:-1]:
        session = _Session(name)
    world = session.world
    before: list[NodeState] = []
    try:
        for text in texts[len(session.moves) :]:
            if len(session.moves) == len(texts) - 1:
                before = _states(world)
            session.play(text)
    except UsageError:
        return replay(name, SEPARATOR.join(session.moves))
    # The page marks what the last step has changed, so it needs only the last two states.
    events: list[Event] = [*world.steps[-_STEPS_SHOWN:-1], *before, *world.steps[-1:], *_states(world)]
    has_room = len(texts) < MOVES_MAX
    possible = world.moves() if has_room else []
    following = world.next_move() if has_room else None
    state: dict[str, object] = {
        "played": len(texts),
        "events": list(map(as_json, events)),
        "flight": _messages(world.flight),
        "swallowed": _messages([each for each in world.sent if not world.reaches(each.sender, each.receiver)]),
        "links": [
            {"nodes": link, "ends": list(map(world.end_name, link)), "isCut": link in world.cuts}
            for link in world.links()
        ],
        "moves": list(map(str, possible)),
        "labels": {
            str(move): world.actions(move.nodes[0])[move.nodes[1]].label for move in possible if move.verb is Verb.ACT
        },
        "next": following and str(following),
        "rule": world.rule and {"text": term(world.rule.text), **source_of(world.rule.source)},
        "violation": world.violation,
        "solved": session.solved,
    }
    _latest[name] = session
    return state


def _states(world: World) -> list[NodeState]:
    return [
        replace(world.state(node), status="down" if node in world.down else "up") for node in range(len(world.names))
    ]


def _messages(messages: Sequence[Message]) -> list[dict[str, object]]:
    return [{"nodes": (each.sender, each.receiver), "text": each.text} for each in messages]


@cache
def source_of(function: str) -> dict[str, str]:
    """Return the place and the code of a ``Rule.source``. The file is read, because its module may be compiled."""
    module, _, name = function.partition(":")
    file = page.source_file(module)
    text = file.read_text(encoding="utf-8")
    definitions = ast.parse(text).body
    for part in name.split("."):
        (found,) = (each for each in definitions if isinstance(each, _DEFINITIONS) and each.name == part)
        definitions = found.body
    lines = [line[found.col_offset :] for line in text.splitlines()[found.lineno - 1 : found.end_lineno]]
    return {"path": f"{page.source_path(module)}:{found.lineno}", "code": "\n".join(lines)}
