"""Compile the modules of a build with mypyc. Only groups whose sources have changed are compiled again.

Usage: python scripts/compile.py default|full [PACKAGE]

The result goes into the folder of the package, by default src/quorate, where ``quorate.builds`` finds it. The default
build is optional: if it cannot be compiled, this script says why and succeeds.

Each group is a separate run of mypyc, so groups compile in parallel. mypyc's separate compilation is not used, because
it gives up the optimisations that need to know all subclasses. Most groups use -O1, which compiles much faster than
-O2. MYPYC_OPT_LEVEL selects another level.

On a hot path, use a list for a short queue, make constants and imported functions ``Final``, replace enum members with
integers, and mark the objects of each write as ``acyclic``. Compiled code differs from its source in these ways:

- Exceptions cost more, so return a common result, such as a missing node, instead of raising it.
- The types of attributes and arguments are checked, so a wrong annotation raises TypeError. So can the read of an
  attribute whose type mypy has narrowed, if a call has changed it since. Put such a read in a separate function.
- A tuple of fixed length has no identity, and a slice of a whole ``bytes`` object is a copy. Do not compare them with
  ``is``.
- A nested function forms a reference cycle with its captured variables if it calls itself, or if another nested
  function uses it. Use a method and ``functools.partial`` instead.
- A generator that is dropped before its end does not run its ``finally``, so call ``close``. A generator expression
  becomes a list.
- The bounds of a slice of a bytearray or a memoryview are evaluated twice
  (lab/upstream/mypyc_evaluates_slice_bounds_twice.sh).
- A patch of a compiled function or constant has no effect. Tests that need one have the marker ``patches``, and the
  simulation imports such modules from source (``quorate.builds.prefer_sources``).
"""

import ast
import functools
import hashlib
import importlib.util
import marshal
import os
import re
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
SOURCES = ROOT / "src" / "quorate"
TOOLS = ROOT / "requirements" / "compile.txt"

# These modules are on the write path, but are not compiled:
# - consensus/zab/election, election_links: they are idle while a leader serves, and the simulation subclasses the
#   election.
# - errors: uncompiled modules subclass its classes, which mypyc does not allow.
# - runtime/net/stream, tls_stream: their classes extend asyncio's.
# - runtime/disk/aio_fsync, open_files: they mostly make system calls, and tests replace those calls.
# - consensus/paxos/group, peer: the simulation's checker intercepts their calls.
# - consensus/paxos/host: the Kafka controller subclasses its class.
# - consensus/paxos/messages: its comparisons use vars().
# - kafka/protocol/compiler, messages: their time goes into the codecs that they generate at run time.
# - kafka/protocol/errors: uncompiled modules subclass KafkaError.
# - kafka/network/counters, kafka/metadata: they copy and add objects with vars().
# - consul/catalog/backend, consul/endpoints: compiled, their nested functions would leave a cycle for each request.
# - kafka/coordinator/transaction: compiling it gains nothing measurable.
# - transactions: it consists of generators, which are no faster when compiled.
#
# The simulation patches kv, kafka and consensus/paxos only to plant bugs, which requires the sources.
#
# Each group is one library, in which calls are direct. The largest come first, so that all CPUs finish together.
GROUPS = {
    "zookeeper": """
        common/histogram
        common/jute
        servers/consensus/batching
        servers/consensus/contract
        servers/consensus/driver
        servers/consensus/zab/validation
        servers/consensus/zab/history
        servers/consensus/zab/leader
        servers/consensus/zab/learner
        servers/consensus/zab/messages
        servers/consensus/zab/peer
        servers/consensus/zab/quorum_links
        servers/consensus/zab/replica
        servers/consensus/zab/standalone
        servers/consensus/zab/wire
        runtime/disk/file_operations
        runtime/disk/file_disk
        common/disk
        servers/zookeeper/protocol/acl
        servers/zookeeper/server/auth
        servers/zookeeper/protocol/requests
        servers/zookeeper/tree/outstanding_changes
        servers/zookeeper/server/connection
        servers/zookeeper/tree/digest
        servers/zookeeper/server/local_sessions
        servers/zookeeper/server/member
        servers/zookeeper/tree/data_node
        servers/zookeeper/protocol/paths
        servers/zookeeper/server/prep_request_processor
        servers/zookeeper/tree/permissions
        servers/zookeeper/tree/quota
        servers/zookeeper/server/reads
        servers/zookeeper/server/responses
        servers/zookeeper/server/request
        servers/zookeeper/server/server
        servers/zookeeper/server/session_tracker
        servers/zookeeper/persistence/snapshot
        servers/zookeeper/server/stats
        servers/zookeeper/persistence/store
        servers/zookeeper/server/stage_timer
        servers/zookeeper/tree/data_tree
        servers/zookeeper/persistence/txn_log
        servers/zookeeper/protocol/txns
        servers/zookeeper/tree/watches
    """,
    "kafka": """
        servers/kafka/apis/fetch
        servers/kafka/apis/fetch_session
        servers/kafka/apis/produce
        servers/kafka/apis/produce_batching
        servers/kafka/client/network_client
        servers/kafka/coordinator/broker_client
        servers/kafka/coordinator/shards
        servers/kafka/coordinator/transaction_verification
        servers/kafka/coordinator/write_batcher
        servers/kafka/coordinator/writer
        servers/kafka/log/files/evidence
        servers/kafka/log/files/flusher
        servers/kafka/log/files/health
        servers/kafka/log/files/log_files
        servers/kafka/log/files/recovery_point
        servers/kafka/log/files/segments
        servers/kafka/log/files/tasks
        servers/kafka/log/files/writer
        servers/kafka/log/partition
        servers/kafka/log/producer_state
        servers/kafka/log/segment
        servers/kafka/log/tail_cache
        servers/kafka/log/validation
        servers/kafka/log/volume
        servers/kafka/network/dispatch
        servers/kafka/network/purgatory
        servers/kafka/network/request
        servers/kafka/network/socket_server
        servers/kafka/protocol/batches
        servers/kafka/protocol/bounds
        servers/kafka/protocol/fetch/request
        servers/kafka/protocol/fetch/response
        servers/kafka/protocol/frames
        servers/kafka/protocol/header
        servers/kafka/protocol/produce
        servers/kafka/protocol/replica_fetch
        servers/kafka/protocol/varints
        servers/kafka/replication/contract
        servers/kafka/replication/follower_session
        servers/kafka/replication/follower_state
        servers/kafka/replication/isr
        servers/kafka/replication/partition
        servers/kafka/replication/replica
        servers/kafka/replication/replica_fetcher
    """,
    "store": """
        servers/consensus/paxos/acceptor
        servers/consensus/paxos/validation
        servers/consensus/paxos/journal
        servers/consensus/paxos/leader
        servers/consensus/paxos/links
        servers/consensus/paxos/log
        servers/consensus/paxos/wire
        servers/kv/protocol/validation
        servers/kv/protocol/commands
        servers/kv/server/connections
        servers/kv/server/expiry
        servers/kv/server/server
        servers/kv/store/intents
        servers/kv/protocol/items
        servers/kv/store/state_machine
        servers/kv/store/mvcc
        servers/kv/protocol/results
        servers/kv/server/service
        servers/kv/server/fair_queue
        servers/kv/server/retention
        servers/kv/server/watches
        servers/kv/protocol/wire
    """,
    "registry": """
        servers/consul/catalog/query_params
        servers/consul/catalog/response_cache
        servers/consul/http/parameters
        servers/consul/http/responses
        servers/consul/http/router
        common/net/http/connection
        common/net/http/fast_parser
        common/net/http/message
        common/net/time_slicing
        servers/registry/health/deadlines
        servers/registry/state/catalog
    """,
    "coordinator": """
        servers/kafka/coordinator/group/classic/group
        servers/kafka/coordinator/group/classic/members
        servers/kafka/coordinator/group/classic/rebalance
        servers/kafka/coordinator/group/coordinator
        servers/kafka/coordinator/group/handlers/membership
        servers/kafka/coordinator/group/handlers/offset_commit
        servers/kafka/coordinator/group/offsets
        servers/kafka/coordinator/group/records
        servers/kafka/coordinator/group/shard
    """,
    "records": "servers/kafka/protocol/record_loops",
}

BUILDS = {"default": ["records"], "full": list(GROUPS)}

# The result must not depend on the packages that happen to be installed.
MYPY_FLAGS = ["--config-file=", "--no-site-packages", "--ignore-missing-imports", "--follow-imports=silent"]
C_FLAGS = [
    # Without these, calls between compiled functions go through the PLT and are never inlined.
    "-fvisibility=hidden",
    "-fno-plt",
    # gcc's check rereads the file for each warning that it considers. That takes minutes for a group, even with -w.
    "-Wno-misleading-indentation",
    # mypyc makes warnings errors, so a new warning of a new compiler would fail the build.
    "-w",
]
# mypyc offers a freed closure or generator for reuse before it has cleared its variables. If that runs a finalizer,
# such as one that closes a file, the finalizer or another thread can get the object, and then loses its variables. This
# edit of the generated C code turns the reuse off. After an upgrade of mypyc, test_closures.py shows if it still works.
NO_REUSE = (r"if \(\w+_free_instance == NULL\)", "if (0)")
# Level 2 takes gcc nearly twice as long. Only the record loops spend most of their time in their own machine code.
OPTIMIZATION = dict.fromkeys(GROUPS, os.environ.get("MYPYC_OPT_LEVEL", "1")) | {"records": "2"}


class CompileError(Exception):
    """A build cannot be compiled."""


def missing_compiler() -> str:
    """Return what this machine lacks to compile C extensions, or ""."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")[0]
    if not shutil.which(compiler):
        return f"the C compiler {compiler} is not installed"
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        return "Python's C headers are not installed (Debian has them in python3-dev)"
    return ""


def module_files(name: str) -> Iterator[Path]:
    """Yield the files that importing a dotted name runs: those of its packages, and its own."""
    top, *parts = name.split(".")
    if top == "quorate":
        for length in range(len(parts) + 1):
            path = SOURCES.joinpath(*parts[:length])
            yield from filter(Path.is_file, (path / "__init__.py", path.with_suffix(".py")))


@functools.cache
def imported_files(path: Path) -> set[Path]:
    """Return the files of the package that a file imports anywhere. The package has no relative imports."""
    names: set[str] = set()
    for node in ast.walk(ast.parse(path.read_bytes(), path)):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
    return {file for name in names for file in module_files(name)}


def modules(group: str) -> list[str]:
    return [f"quorate.{path.replace('/', '.')}" for path in GROUPS[group].split()]


def inputs(group: str) -> list[str]:
    """Return the paths of a group's files and of all that they import, because mypyc uses their types and constants."""
    found: set[Path] = set()
    added = {file for name in modules(group) for file in module_files(name)}
    while added:
        found |= added
        added = {file for path in added for file in imported_files(path)} - found
    return sorted(str(path.relative_to(SOURCES)) for path in found)


def compile_group(group: str, target: Path) -> None:
    """Compile a group into a new folder. mypyc has global state, so each group needs its own process."""
    from mypyc.build import mypycify
    from setuptools import Distribution

    paths = [f"src/quorate/{path}.py" for path in GROUPS[group].split()]
    with tempfile.TemporaryDirectory() as work:
        extensions = mypycify(
            [*MYPY_FLAGS, f"--cache-dir={work}", *paths],
            group_name=f"quorate.{group}",
            opt_level=OPTIMIZATION[group],
            debug_level="0",
            target_dir=work,
        )
        for source in Path(work).rglob("*.c"):
            code, count = re.subn(*NO_REUSE, source.read_text(encoding="utf-8"))
            if count:
                source.write_text(code, encoding="utf-8")
        for extension in extensions:
            extension.extra_compile_args = [*extension.extra_compile_args, *C_FLAGS]
        command = Distribution({"ext_modules": extensions}).get_command_obj("build_ext")
        command.build_lib = command.build_temp = work
        command.ensure_finalized()
        command.run()
        partial = target.with_suffix(f".{os.getpid()}")
        partial.mkdir()
        for extension in extensions:
            shutil.copy(command.get_ext_fullpath(extension.name), partial / f"{extension.name}{EXTENSION_SUFFIXES[0]}")
        try:
            partial.rename(target)
        except OSError:
            if not target.exists():
                raise
            shutil.rmtree(partial)  # Another compilation was faster.


def check_tools() -> None:
    if reason := missing_compiler():
        raise CompileError(reason)
    if not importlib.util.find_spec("mypyc"):
        raise CompileError(f"the packages of {TOOLS.relative_to(ROOT)} are not installed")


def compile_groups(targets: dict[str, Path], sources: dict[str, bytes]) -> None:
    """Compile each group into its folder, one per CPU at a time. ``sources`` has the files by their paths."""

    def run(group: str) -> None:
        print(f"Compiling {group} with mypyc", flush=True)
        command = [sys.executable, __file__, "--group", group, str(targets[group])]
        done = subprocess.run(command, cwd=copy, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if done.returncode:
            raise CompileError(f"compiling {group} failed:\n{done.stdout.rstrip()}")

    with tempfile.TemporaryDirectory() as copy, ThreadPoolExecutor(os.cpu_count()) as pool:
        for path, source in sources.items():
            file = Path(copy, SOURCES.relative_to(ROOT), path)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(source)
        list(pool.map(run, targets))


def compile_build(build: str, package: Path) -> None:
    """Compile what a build lacks, write its manifest and those of the smaller builds, and remove unused code."""
    # Importing the package would need its folder on the path.
    builds = runpy.run_path(str(SOURCES / "builds.py"))
    folder: Path = package / builds["FOLDER"]
    # Code from other versions of the tools may not load with this version of librt.
    tools = folder / TOOLS.name
    if tools.exists() and tools.read_bytes() != TOOLS.read_bytes():
        print(f"{TOOLS.name} has changed, so all compiled code is removed. `make compile` compiles the full build.")
        shutil.rmtree(folder)

    # Each file is read once, so that an edit during the compilation cannot get into code that has the earlier hash.
    paths = {group: inputs(group) for group in BUILDS[build]}
    texts = {path: (SOURCES / path).read_bytes() for path in set().union(*paths.values())}
    hashes = {group: {path: importlib.util.source_hash(texts[path]) for path in paths[group]} for group in paths}
    # A folder's name covers all that determines its content, so a manifest can never refer to other code.
    names = {}
    for group, sources in hashes.items():
        recipe = (modules(group), sources, MYPY_FLAGS, C_FLAGS, NO_REUSE, OPTIMIZATION[group])
        names[group] = f"{group}-{hashlib.sha256(repr(recipe).encode()).hexdigest()[:16]}"
    if missing := {group: folder / name for group, name in names.items() if not (folder / name).exists()}:
        check_tools()
        if not tools.exists():
            folder.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(TOOLS, tools)
        compile_groups(missing, texts)

    used: set[str] = set()
    for each, groups in BUILDS.items():
        if names.keys() >= set(groups):
            files = {
                module: f"{names[group]}/{module}{EXTENSION_SUFFIXES[0]}"
                for group in groups
                for module in (*modules(group), f"quorate.{group}__mypyc")
            }
            sources = {path: value for group in groups for path, value in hashes[group].items()}
            written = folder / f".{os.getpid()}"
            written.write_bytes(marshal.dumps((files, sources)))
            written.replace(folder / f"{each}.manifest")
        if manifest := builds["read_manifest"](folder, each):
            used.update(map(os.path.dirname, manifest[0].values()))
    if missing:
        # Code of another build may be from a compilation that is still running, and has no manifest yet.
        others = GROUPS.keys() - names.keys()
        for path in folder.glob("*-*"):
            if path.name not in used and path.name.partition("-")[0] not in others:
                shutil.rmtree(path)


def main() -> None:
    match sys.argv[1:]:
        case ["--group", group, target]:
            compile_group(group, Path(target))
        case [("default" | "full") as build, *package] if len(package) <= 1:
            try:
                compile_build(build, Path(package[0]).resolve() if package else SOURCES)
            except CompileError as error:
                if build == "full":
                    sys.exit(f"The full build cannot be compiled, because {error}")
                print(f"Kafka's record loops will run interpreted, which is slower, because {error}", file=sys.stderr)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
