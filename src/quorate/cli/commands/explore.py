"""``quorate explore zab``: visits every state of a small Zab ensemble, and shows the shortest path to a violation.

It runs the production cores. Standard output has the statistics and any counterexample. Progress goes to standard error
if that is a terminal.
"""

import argparse
import shutil
import sys
from pathlib import Path
from typing import Final

from quorate.cli import output
from quorate.cli.duration import seconds
from quorate.errors import UsageError
from quorate.verification.explorer.explorer import Explorer
from quorate.verification.explorer.zab import Bounds, ZabSpace
from quorate.verification.explorer.zab_trace_format import format_trace

_WHY: Final = {
    "states": "no violation in the visited states; stopped by --max-states",
    "depth": "no violation in the visited states; stopped by --depth",
    "time": "no violation in the visited states; stopped by --time-budget",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    output.add_argument(parser)
    parser.add_argument("protocol", choices=["zab"], help="the protocol to explore")
    parser.add_argument("--members", metavar="N", type=int, default=3, help="number of members (default: 3)")
    parser.add_argument("--voters", metavar="IDS", help="members that vote at the start, such as 1,2 (default: all)")
    parser.add_argument(
        "--reconfig",
        metavar="IDS",
        action="append",
        default=[],
        help="let a leader change the voters to these members, such as 2,3; repeat it for further changes",
    )
    parser.add_argument(
        "--transactions", metavar="N", type=int, default=1, help="maximum number of proposals (default: 1)"
    )
    parser.add_argument("--crashes", metavar="N", type=int, default=1, help="maximum number of crashes (default: 1)")
    parser.add_argument("--epochs", metavar="N", type=int, default=2, help="maximum number of elections (default: 2)")
    parser.add_argument(
        "--disconnects",
        metavar="N",
        type=int,
        default=0,
        help="maximum number of broken links and leader timeouts (default: 0)",
    )
    parser.add_argument(
        "--window",
        metavar="N",
        type=int,
        default=500,
        help="number of committed entries that a leader keeps for syncing followers (default: 500)",
    )
    parser.add_argument(
        "--elections", action="store_true", help="run the real election (default: any quorum may elect any member)"
    )
    parser.add_argument(
        "--established", action="store_true", help="start when all members follow the first voter (default: at boot)"
    )
    parser.add_argument(
        "--depth", metavar="N", type=int, default=0, help="maximum number of steps from the initial state"
    )
    parser.add_argument("--max-states", metavar="N", type=int, default=0, help="stop after about this many states")
    parser.add_argument("--time-budget", metavar="TIME", default="", help="stop after this long, such as 90s or 5m")
    parser.add_argument(
        "--html", metavar="FILE", type=Path, help="also write a diagram of the counterexample to this file"
    )


def run(arguments: argparse.Namespace) -> int:
    """Return 0 if all visited states satisfy the invariants, otherwise 1."""
    for name in ("depth", "max_states"):
        if getattr(arguments, name) < 0:
            raise UsageError(f"--{name.replace('_', '-')} must not be negative")
    bounds = Bounds(
        members=arguments.members,
        transactions=arguments.transactions,
        crashes=arguments.crashes,
        disconnects=arguments.disconnects,
        epochs=arguments.epochs,
        window=arguments.window,
        elections=arguments.elections,
        voters=None if arguments.voters is None else _sids("--voters", arguments.voters),
        reconfigs=tuple([_sids("--reconfig", text) for text in arguments.reconfig]),
        established=arguments.established,
    )
    space = ZabSpace(bounds)
    interactive = sys.stderr.isatty()
    explorer = Explorer(
        space,
        max_states=arguments.max_states,
        max_depth=arguments.depth,
        time_budget=seconds("--time-budget", arguments.time_budget),
        progress=_progress if interactive else None,
    )
    found = explorer.run()
    if interactive:
        sys.stderr.write("\r\x1b[K")
    text = (
        f"{found.generated:,} states generated, {found.distinct:,} distinct, depth {found.depth};"
        f" {found.seconds:.1f} s, {found.distinct / max(found.seconds, 1e-9):,.0f} distinct states/s;"
        f" {space.local_steps:,} steps of the cores\n"
    )
    details = None
    if found.trace is None:
        text += f"{_WHY.get(found.end, 'no violation; every state within the bounds was visited')}\n"
    else:
        counterexample = format_trace(space, found.trace, found.violation)
        details = counterexample.text(shutil.get_terminal_size((140, 24)).columns)
        text += f"\n{details}"
        if arguments.html is not None:
            arguments.html.write_text(counterexample.html(), encoding="utf-8")
            text += f"\ndrawn in {arguments.html}\n"
    if arguments.json:
        counts = {name: getattr(found, name) for name in ("generated", "distinct", "depth", "seconds", "end")}
        output.print_json({**counts, "counterexample": details})
    else:
        sys.stdout.write(text)
    return 0 if found.trace is None else 1


def _sids(option: str, text: str) -> tuple[int, ...]:
    try:
        return tuple(sorted([int(sid) for sid in text.split(",")]))
    except ValueError:
        raise UsageError(f"{option} is {text!r}, expected member numbers with commas, such as 1,2") from None


def _progress(depth: int, distinct: int, frontier: int) -> None:
    sys.stderr.write(f"\r\x1b[Kdepth {depth}: {distinct:,} states, {frontier:,} in the newest level")
    sys.stderr.flush()
