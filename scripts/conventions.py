"""Checks the conventions that other tools cannot express. ``make lint`` runs it.

Usage: conventions.py [PATH ...]. With paths, only the problems in those files and folders are printed.

- A folder has at most 25 modules, except for ``cli/commands``.
- Two public classes in one package have different names, except for blocking and asyncio variants.
- An ``Args:`` section names only parameters that exist. In the API reference, a function with three or more parameters
  describes each of them, or refers to its asyncio variant.
- Only ``common/time_units.py`` defines time units, and no constant has a unit such as ``_MS`` in its name.
- A core does not read the clock, and imports only the types ``Random`` and ``UUID`` from ``random`` and ``uuid``.
- Only ``runtime/process/syscalls.py`` and a few modules of the search use calls that macOS lacks.
- No file tells the user to install Quorate by its name, which on PyPI belongs to another project.
"""

import ast
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

PACKAGE = Path("src/quorate")
LAB = Path("lab")
API_REFERENCE = Path("docs/reference/api")
DIRECTIVE = re.compile(r"^::: (\S+)((?:\n +.*)*)", re.MULTILINE)
"""Matches a directive of mkdocstrings: a dotted name, and its options."""
MODULES_MAX = 25
UNDESCRIBED_PARAMETERS_MAX = 2
"""A callable of the API reference with more parameters describes each one."""
COMMANDS = PACKAGE / "cli/commands"
"""This folder has one module for each subcommand, however many there are."""

COMPONENT = re.compile(r"(servers|clients)/\w+|cluster/(compose|inspection|uniform)|\w+")
"""Matches the start of a path in the package or in the laboratory. Class names are unique within a component."""
CORE = re.compile(r"common|servers/\w+|clients/(zookeeper|sentinel)")
"""Matches the components that do no I/O."""
TRANSACTION_FRONT_ENDS = ("aio.py", "sync.py", "coordinator.py", "engine.py", "local.py")
TWIN_MODULES = ("aio.py", "blocking.py", "sync.py")
"""The asyncio or blocking variant of a sibling module has the same class names."""
PER_SIMULATION = ("Run", "World", "Nemesis")
AMBIGUOUS_CLASSES = ("Member", "Entry", "Settings", "Replica", "Outcome")
"""Words that all services use. Each names at most one class in all of Quorate."""
PLATFORM_MODULE = PACKAGE / "runtime/process/syscalls.py"
LINUX_ONLY = tuple(
    PACKAGE / "explore" / name
    for name in (
        "application/live_clock.py",
        "application/executables.py",
        "network/namespaces.py",
        "network/seccomp.py",
        "network/read_only_files.py",
        "network/unix_sockets.py",
    )
)
"""The search's preloading and isolation. On another system, it gets an OSError."""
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
TIME_UNITS = PACKAGE / "common/time_units.py"
UNIT = re.compile(r"_?((NANO|MICRO|MILLI)?SECONDS?|MINUTE|HOUR|DAY|[NUM]S)")
UNIT_SUFFIX = re.compile(r"(?<!_PER)_([NUM]?S|SECS|(NANO|MICRO|MILLI)(SECOND)?S|SECONDS|MINUTES|HOURS)(_M(IN|AX))?$")
"""A rate such as ``ENTRIES_PER_MS`` is not a duration."""

Problem = tuple[Path, int, str]
Function = ast.FunctionDef | ast.AsyncFunctionDef
ClassOrFunction = ast.ClassDef | Function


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


def check_timings(path: Path, source: str) -> Iterator[Problem]:
    for line, text in enumerate(source.splitlines(), 1):
        if ": Final = " in text and "  # " not in text:
            yield path, line, "a timing without a comment, expected the source of its value"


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


def check_durations(path: Path, tree: ast.AST) -> Iterator[Problem]:
    """Only one module defines the units of time, and the package's constants are written with them."""
    for name, line in identifiers(tree):
        if UNIT.fullmatch(name):
            yield path, line, f"{name} defines a unit of time again; expected an import from {TIME_UNITS.name}"
        elif name.isupper() and UNIT_SUFFIX.search(name) and path.is_relative_to(PACKAGE):
            yield path, line, f"{name} has a unit in its name; expected a duration such as TIMEOUT = 5 * SECOND"


@dataclass(frozen=True)
class Definition:
    """A module, class or function, and the module that defines it."""

    module: str
    node: ast.Module | ClassOrFunction


class Sources:
    """Resolves names across the parsed modules, without importing them."""

    def __init__(self, trees: dict[Path, ast.Module]) -> None:
        self.paths = {
            ".".join(path.with_suffix("").parts).removeprefix("src.").removesuffix(".__init__"): path for path in trees
        }
        self.modules = {name: Definition(name, trees[path]) for name, path in self.paths.items()}

    def find(self, name: str) -> Definition | None:
        """Return the definition with this full dotted name, following imports."""
        if name in self.modules or "." not in name:
            return self.modules.get(name)
        parent, _, last = name.rpartition(".")
        owner = self.find(parent)
        if owner is None:
            return None
        if found := self.members(owner).get(last):
            return found
        for node in ast.walk(owner.node):
            if isinstance(node, ast.ImportFrom):
                for alias in node.names:
                    if (alias.asname or alias.name) == last:
                        return self.find(f"{node.module}.{alias.name}")
        return None

    def members(self, owner: Definition) -> dict[str, Definition]:
        """Return the classes and functions that a module or class defines or inherits."""
        members: dict[str, Definition] = {}
        for base in reversed(owner.node.bases) if isinstance(owner.node, ast.ClassDef) else ():
            if parent := self.find(f"{owner.module}.{ast.unparse(base).partition('[')[0]}"):
                members |= self.members(parent)
        for node in owner.node.body:
            if isinstance(node, ClassOrFunction):
                members[node.name] = Definition(owner.module, node)
        return members

    def public_members(self, owner: Definition) -> list[Definition]:
        """Return the members that mkdocstrings renders: public or in ``__all__``, and with a docstring."""
        members = [member for name, member in self.members(owner).items() if not name.startswith("_")]
        for node in owner.node.body:
            if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
                exported = (self.find(f"{owner.module}.{name}") for name in ast.literal_eval(node.value))
                members = [member for member in exported if member and not isinstance(member.node, ast.Module)]
        return [member for member in members if ast.get_docstring(member.node)]

    def api(self) -> set[Definition]:
        """Return the definitions that the ``:::`` directives of the API reference select."""
        pending: list[Definition | None] = []
        public: set[Definition] = set()
        for page in API_REFERENCE.glob("*.md"):
            for name, options in DIRECTIVE.findall(page.read_text(encoding="utf-8")):
                if selection := re.search(r"\bmembers: \[(.*?)\]", options, re.DOTALL):
                    public.update(filter(None, [self.find(name)]))
                    pending += [self.find(f"{name}.{member.strip()}") for member in selection[1].split(",")]
                else:
                    pending.append(self.find(name))
        while pending:
            if definition := pending.pop():
                public.add(definition)
                if not isinstance(definition.node, Function):
                    pending += self.public_members(definition)
        return public

    def parameters(self, definition: Definition) -> list[str]:
        """Return the parameters of a function or of a class's constructor, without ``self`` and ``cls``."""
        node = definition.node
        if isinstance(node, Function):
            names = [each.arg for each in ast.walk(node.args) if isinstance(each, ast.arg)]
            return [name for name in names if name not in ("self", "cls")]
        if constructor := self.members(definition).get("__init__"):
            return self.parameters(constructor)
        markers = node.decorator_list + node.bases if isinstance(node, ast.ClassDef) else []
        if any(ast.unparse(marker).startswith(("dataclass", "NamedTuple")) for marker in markers):
            return [ast.unparse(field.target) for field in node.body if isinstance(field, ast.AnnAssign)]
        return []


def section_names(node: ast.Module | ClassOrFunction, title: str) -> list[str]:
    """Return the names that a section of the docstring, such as ``Args:``, describes."""
    section = re.search(rf"^{title}:((?:\n +.*|\n(?=\n))*)", ast.get_docstring(node) or "", re.MULTILINE)
    entries = re.findall(r"^    ([*\w][*\w, ]*):", section[1], re.MULTILINE) if section else []
    return re.findall(r"\w+", " ".join(entries))


def check_stale_parameters(sources: Sources) -> Iterator[Problem]:
    """An ``Args:`` section names only parameters that exist."""
    for module, path in sources.paths.items():
        for node in ast.walk(sources.modules[module].node):
            if isinstance(node, ClassOrFunction):
                for name in section_names(node, "Args"):
                    if name not in sources.parameters(Definition(module, node)):
                        yield path, node.lineno, f"{node.name} has no parameter {name}, but Args: describes it"


def check_public_parameters(sources: Sources) -> Iterator[Problem]:
    """A callable of the API reference describes its parameters, or refers to its asyncio twin."""
    for definition in sources.api():
        node = definition.node
        if isinstance(node, ast.Module) or len(sources.parameters(definition)) <= UNDESCRIBED_PARAMETERS_MAX:
            continue
        if re.search(rf"See\s``(aio\.|Async)(\w+\.)?{node.name}``", ast.get_docstring(node) or ""):
            continue
        described = section_names(node, "Args")
        if isinstance(node, ast.ClassDef):
            described += section_names(node, "Attributes")
            for field, following in pairwise(node.body):
                if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr):
                    described.append(ast.unparse(field.target))  # The field has a docstring of its own.
            if constructor := sources.members(definition).get("__init__"):
                described += section_names(constructor.node, "Args")
        if missing := ", ".join(name for name in sources.parameters(definition) if name not in described):
            yield sources.paths[definition.module], node.lineno, f"{node.name} is public; expected Args: for {missing}"


def component(path: Path) -> str:
    found = COMPONENT.match(path.relative_to(LAB if path.is_relative_to(LAB) else PACKAGE).as_posix())
    assert found
    return found[0]


def is_core(path: Path) -> bool:
    if not path.is_relative_to(PACKAGE):
        return False
    package, *rest = path.relative_to(PACKAGE).parts
    if package == "transactions":
        return rest[0] not in ("connections", "executors") and path.name not in TRANSACTION_FRONT_ENDS
    return CORE.fullmatch(component(path)) is not None


def check_package() -> Iterator[Problem]:
    classes = defaultdict[tuple[str, str], list[tuple[Path, int]]](list)
    modules = defaultdict[Path, int](int)
    trees: dict[Path, ast.Module] = {}
    for path in sorted([*PACKAGE.rglob("*.py"), *LAB.rglob("*.py")]):
        source = path.read_text(encoding="utf-8")
        tree = trees[path] = ast.parse(source)
        if path not in (PLATFORM_MODULE, *LINUX_ONLY):
            yield from check_portability(path, tree)
        if path != TIME_UNITS:
            yield from check_durations(path, tree)
        if path.name == "timings.py":
            yield from check_timings(path, source)
        if is_core(path):
            yield from check_determinism(path, tree)
        modules[path.parent] += path.name != "__init__.py"
        package = component(path)
        for node in tree.body if path.name not in TWIN_MODULES else ():
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                classes["quorate" if node.name in AMBIGUOUS_CLASSES else package, node.name].append((path, node.lineno))
    sources = Sources(trees)
    yield from check_stale_parameters(sources)
    yield from check_public_parameters(sources)
    for (package, name), definitions in classes.items():
        if len(definitions) > 1 and not (package == "simulation" and name in PER_SIMULATION):
            for path, line in definitions:
                yield path, line, f"{package} has {len(definitions)} classes named {name}, expected one"
    for folder, count in modules.items():
        if count > MODULES_MAX and folder != COMMANDS:
            yield folder, 0, f"the folder has {count} modules, expected at most {MODULES_MAX}"


def check_install_commands() -> Iterator[Problem]:
    """No text file tells the user to install ``quorate``, because that name on PyPI belongs to another project."""
    with_extras = r"(?<![a-zA-Z0-9_./-])quorate\[[a-z…]"
    installer = r"\b(?:pip[3x]?|uv|uv\s+tool|poetry|pdm|pipenv)\s+(?:install|add)(?: +[^\s`&|;#]+)*?"
    runner = r"\b(?:uvx|pipx\s+run)"
    pattern = re.compile(rf"""{with_extras}|(?:{installer}|{runner})(?: +| *\\\n *)["']?quorate(?![\w/-]|\.\w)""")
    if Path(".git").exists():
        names = subprocess.check_output(["git", "ls-files", "-z"], encoding="utf-8").split("\0")
    else:  # A source archive has no index, so skip the folders that make creates.
        names = [str(path) for path in Path().rglob("*") if path.parts[0] not in (".venv", ".deps", "build")]
    for path in filter(Path.is_file, map(Path, names)):
        text = path.read_text(encoding="utf-8", errors="replace")
        if "quorate" not in text or "\0" in text:
            continue
        for match in pattern.finditer(text):
            line = text.count("\n", 0, match.end()) + 1
            yield path, line, "quorate on PyPI is another project; expected a path, as in 'PATH/TO/CLONE[test]'"


def main(paths: list[str]) -> int:
    found = [*check_package(), *check_install_commands()]
    problems = [each for each in found if not paths or any(map(each[0].is_relative_to, paths))]
    for path, line, text in sorted(problems):
        sys.stdout.write(f"{path}:{line}: {text}\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
