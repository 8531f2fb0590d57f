"""The data of a playground's page, as values that can be written as JSON. ``playground.js`` draws them."""

import ast
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from quorate.demos import MECHANISMS, page
from quorate.demos.events import Event, NodeState, as_json, term
from quorate.demos.playground.challenges import PLAYGROUNDS
from quorate.demos.playground.moves import Move, Verb
from quorate.demos.playground.world import Message, World
from quorate.errors import UsageError

MOVES_MAX: Final = 400
"""The length of a session. Each request replays it, and a URL holds it."""
SEPARATOR: Final = "."
_STEPS_SHOWN: Final = 60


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
    return {name: _describe(name) for name in PLAYGROUNDS}


def _describe(name: str) -> dict[str, object]:
    playground, challenges = PLAYGROUNDS[name], []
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
        "names": playground.world.names,
        "disks": playground.world.disks,
        "challenges": challenges,
        "movesMax": MOVES_MAX,
    }


def replay(name: str, moves: str) -> dict[str, object]:
    """Return the state after these moves, which are joined by ``SEPARATOR``.

    Raises:
        UsageError: The name is unknown, a move is malformed or not possible, or there are more than ``MOVES_MAX``.
    """
    if name not in PLAYGROUNDS:
        raise UsageError(f"there is no playground {name[:40]!r}, expected one of {', '.join(PLAYGROUNDS)}")
    texts = moves.split(SEPARATOR) if moves else []
    if len(texts) > MOVES_MAX:
        raise UsageError(f"the session has {len(texts)} moves, expected at most {MOVES_MAX}")
    playground = PLAYGROUNDS[name]
    world: World = playground.world()
    solved = [False] * len(playground.challenges)
    before: list[NodeState] = []
    for number, text in enumerate(texts, 1):
        if number == len(texts):
            before = _states(world)
        world.play(Move.parse(text))
        solved = [was or bool(each.is_solved(world)) for was, each in zip(solved, playground.challenges, strict=True)]
    # The page marks what the last step has changed, so it needs only the last two states.
    events: list[Event] = [*world.steps[-_STEPS_SHOWN:-1], *before, *world.steps[-1:], *_states(world)]
    has_room = len(texts) < MOVES_MAX
    following = world.next_move() if has_room else None
    return {
        "events": list(map(as_json, events)),
        "flight": _messages(world.flight),
        "swallowed": _messages([each for each in world.sent if not world.reaches(each.sender, each.receiver)]),
        "links": [{"nodes": link, "isCut": link in world.cuts} for link in world.links()],
        "moves": list(map(str, world.moves())) if has_room else [],
        "next": following and str(following),
        "rule": world.rule and {"text": term(world.rule.text), **source_of(world.rule.source)},
        "violation": world.violation,
        "solved": solved,
    }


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
        (found,) = (
            each for each in definitions if isinstance(each, ast.ClassDef | ast.FunctionDef) and each.name == part
        )
        definitions = found.body
    lines = [line[found.col_offset :] for line in text.splitlines()[found.lineno - 1 : found.end_lineno]]
    return {"path": f"{page.source_path(module)}:{found.lineno}", "code": "\n".join(lines)}
