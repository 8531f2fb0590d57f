"""Checks the conventions of CONTRIBUTING.md that ruff and import-linter cannot express. ``make lint`` runs it.

Usage: conventions.py [PATH ...]. With paths, only the problems in those files and folders are printed.
"""

import ast
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

PACKAGE = Path("src/quorate")
MODULES_MAX = 25
COMMANDS = PACKAGE / "cli/commands"
"""This folder has one module for each subcommand, however many there are."""

RETIRED_WORDS = {
    "answer": "response",
    "answers": "responses",
    "answered": "responded",
    "ask": "request",
    "asks": "requests",
    "asked": "requested",
    "asking": "requesting",
    "told": "callback",
    "patience": "timeout",
    "look": "poll",
    "looked": "polled",
    "dear": "expensive",
    "believe": "trust",
    "believed": "trusted",
    "face": "API",
    "judge": "checker",
    "judged": "checked",
    "strike": "inject",
    "struck": "injected",
    "refusal": "error",
    "catalogue": "catalog",
    "rider": "write set",
    "riding": "write set",
    "sieve": "filter",
    "liar": "faulty peer",
}
"""Words that no identifier may contain, each with the usual replacement."""
STANDARD_TERMS = re.compile(r"look_?up|udp_answer_limit|ask_period|ASK_PERIOD", re.IGNORECASE)
"""Terms of the field or of an original that contain a retired word."""
RETIRED_PROSE = re.compile(r"\b(whoever|nobody|somebody|anybody|patience|dear)\b", re.IGNORECASE)
POSSESSIVE_GROUP = re.compile(r"\)[*+?]\+")
"""Python before 3.11.5, such as Debian 12's, matches these wrongly (gh-106052). Atomic groups work."""
VAGUE_OPENING = re.compile(r"(What|Who|Whom|Whose|Which|Where|When|Why|How|Of)\b")
CORES = (
    "common",
    "security",
    "net",
    "consensus",
    "zookeeper",
    "sentinel",
    "kv",
    "kafka",
    "registry",
    "consul",
    "eureka",
)
TRANSACTION_FRONT_ENDS = ("aio.py", "sync.py", "coordinator.py", "engine.py", "local.py")
TWIN_MODULES = ("aio.py", "blocking.py", "sync.py")
"""The asyncio or blocking variant of a sibling module has the same class names."""
PER_SIMULATION = ("Run", "World", "Nemesis")
AMBIGUOUS_CLASSES = ("Member", "Entry", "Settings", "Replica", "Outcome")
"""Words that all services use. Each names at most one class in all of Quorate."""
PLATFORM_MODULE = PACKAGE / "runtime/process/syscalls.py"
NOT_PORTABLE = re.compile(
    r"os\.(fsync|fdatasync|sched_[gs]et\w+|pipe2|preadv|sendfile|splice|copy_file_range|getrandom|unshare|setns|waitid"
    r"|[gs]etres[ug]id|\w+xattr|(eventfd|memfd|pidfd|timerfd|posix_f|RWF_|MFD_|EFD_|POSIX_FADV)\w*"
    r"|P_PIDFD|O_(DIRECT|NOATIME|PATH|TMPFILE))"
    r"|socket\.(SOCK_(CLOEXEC|NONBLOCK|SEQPACKET)|MSG_(MORE|NOSIGNAL)|SO_(PEERCRED|PASSCRED|INCOMING_CPU|SNDBUFFORCE)"
    r"|TCP_(?!NODELAY)\w+|IPPROTO_MPTCP|getfqdn)"
    r"|select\.(epoll|kqueue)|selectors\.(Epoll|Kqueue)Selector|fcntl\.F_(\w*SEAL\w*|\wETPIPE_SZ|OFD_\w+|FULLFSYNC)"
    r"|signal\.(sigwaitinfo|sigtimedwait|pidfd_send_signal|SIGRT\w+|SIGPWR)|time\.CLOCK_(BOOTTIME|TAI)"
    r"|resource\.(prlimit|setrlimit|RUSAGE_THREAD)|ctypes\.CDLL|sys\.platform"
)
"""Names that some supported system lacks, or that do something else there. ``os.fsync`` is not durable on macOS."""
MOUNT_TABLE = PACKAGE / "common/mounts.py"
"""This module names a file in /proc, but does no I/O, and is only used in containers."""

Problem = tuple[Path, int, str]


def identifiers(tree: ast.AST) -> Iterator[tuple[str, int]]:
    """Yield each name that the module defines or assigns, with its line."""
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield node.name, node.lineno
        elif isinstance(node, ast.arg):
            yield node.arg, node.lineno
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id, node.lineno
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            yield node.attr, node.lineno


def check_names(path: Path, tree: ast.AST) -> Iterator[Problem]:
    for name, line in dict(identifiers(tree)).items():
        for word in re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", STANDARD_TERMS.sub("", name)):
            if word.lower() in RETIRED_WORDS:
                yield path, line, f"{name} has a retired word; expected a term such as {RETIRED_WORDS[word.lower()]!r}"


def check_prose(path: Path, source: str, tree: ast.AST) -> Iterator[Problem]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str):
            text = node.value.value
            if VAGUE_OPENING.match(text) or re.match(r"``\w+``[:,]", text):
                yield path, node.lineno, "a docstring must begin by saying what the thing is or does"
    for number, line in enumerate(source.split("\n"), 1):
        if found := RETIRED_PROSE.search(line):
            yield path, number, f"{found[0]!r} is a retired word; name the subject, or use the field's term"


def check_patterns(path: Path, source: str) -> Iterator[Problem]:
    for number, line in enumerate(source.split("\n"), 1):
        if POSSESSIVE_GROUP.search(line):
            yield path, number, "a group has a possessive quantifier; expected an atomic group, such as (?>(?:ab)*)"


def check_determinism(path: Path, tree: ast.AST) -> Iterator[Problem]:
    """A core gets random numbers and the date as arguments. import-linter checks whole modules, such as ``time``."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import) and any(alias.name in ("random", "uuid") for alias in node.names):
            yield path, node.lineno, "a core may import only the types Random and UUID"
        elif isinstance(node, ast.ImportFrom) and node.module in ("random", "uuid"):
            if any(alias.name not in ("Random", "UUID") for alias in node.names):
                yield path, node.lineno, "a core may import only the types Random and UUID"
        elif isinstance(node, ast.Attribute) and re.search(r"date\w*\.(now|today|utcnow)$", ast.unparse(node)):
            yield path, node.lineno, "a core must not read the clock"


def check_portability(path: Path, tree: ast.AST) -> Iterator[Problem]:
    """Only the platform module uses what Linux, macOS or a build of Python may lack."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            names = [f"{node.value.id}.{node.attr}"]
        elif isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{alias.name}" for alias in node.names]
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and path != MOUNT_TABLE:
            if re.match(r"/(proc|sys|dev/shm)(/|$)", node.value):
                yield path, node.lineno, f"macOS has no {node.value}; use or extend {PLATFORM_MODULE.name}"
            continue
        else:
            continue
        for name in filter(NOT_PORTABLE.fullmatch, names):
            yield path, node.lineno, f"{name} is not portable; use or extend {PLATFORM_MODULE.name}"


def is_core(path: Path) -> bool:
    package, *rest = path.relative_to(PACKAGE).parts
    if package == "transactions":
        return rest[0] not in ("conformance", "drivers", "executors") and path.name not in TRANSACTION_FRONT_ENDS
    return package in CORES and not (package in ("kv", "registry") and rest[0] == "client")


def check_package() -> Iterator[Problem]:
    classes = defaultdict[tuple[str, str], list[tuple[Path, int]]](list)
    modules = defaultdict[Path, int](int)
    for path in sorted(PACKAGE.rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        tree = ast.parse(source)
        yield from check_names(path, tree)
        yield from check_prose(path, source, tree)
        yield from check_patterns(path, source)
        if path != PLATFORM_MODULE:
            yield from check_portability(path, tree)
        if is_core(path):
            yield from check_determinism(path, tree)
        modules[path.parent] += path.name != "__init__.py"
        package = path.relative_to(PACKAGE).parts[0]
        for node in tree.body if path.name not in TWIN_MODULES else ():
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                classes["quorate" if node.name in AMBIGUOUS_CLASSES else package, node.name].append((path, node.lineno))
    for (package, name), places in classes.items():
        if len(places) > 1 and not (package == "simulation" and name in PER_SIMULATION):
            for path, line in places:
                yield path, line, f"{package} has {len(places)} classes named {name}, expected one"
    for folder, count in modules.items():
        if count > MODULES_MAX and folder != COMMANDS:
            yield folder, 0, f"the folder has {count} modules, expected at most {MODULES_MAX}"


def main(paths: list[str]) -> int:
    problems = [each for each in check_package() if not paths or any(map(each[0].is_relative_to, paths))]
    for path, line, text in sorted(problems):
        sys.stdout.write(f"{path}:{line}: {text}\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
