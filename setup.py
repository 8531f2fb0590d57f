"""Compiles hot modules into the wheel if QUORATE_USE_MYPYC=1 is set (``make wheel COMPILED=1``); all else is in pyproject.toml.

Pure Python is what clones, editable installations and every other wheel run. docs/decisions/0026 has what was measured.
"""

import os
import sys

from setuptools import Extension, setup

# Left out, though writes pass through them:
# - consensus/zab/election, election_links: they rest while a leader serves, and the simulation extends the election;
# - errors: uncompiled modules have subclasses of its classes, which a compiled class does not allow;
# - runtime/streams, securestreams: their classes extend asyncio's;
# - runtime/kernelsync, openfiles: their calls are the system's, and tests replace them;
# - consensus/paxos/group, peer: the simulation's judge stands between their calls; host: Kafka's controller has a subclass of its class;
# - consensus/paxos/messages: compares by __slots__;
# - kafka: compiled brokers save about a fifth of their user time at best (docs/decisions/0026);
# - transactions: they consist of generators, which are no faster compiled.
#
# The simulation replaces calls of kv and consensus/paxos for its deliberate bugs alone, which are for plain Python.
COMPILED = {
    "zookeeper": """
        common/histogram
        common/jute
        consensus/batching
        consensus/contract
        consensus/driver
        consensus/zab/validation
        consensus/zab/history
        consensus/zab/leader
        consensus/zab/learner
        consensus/zab/messages
        consensus/zab/peer
        consensus/zab/quorum_links
        consensus/zab/replica
        consensus/zab/standalone
        consensus/zab/wire
        runtime/disk/file_operations
        runtime/disk/file_disk
        common/disk
        zookeeper/protocol/acl
        zookeeper/server/auth
        zookeeper/protocol/requests
        zookeeper/tree/outstanding_changes
        zookeeper/server/connection
        zookeeper/tree/digest
        zookeeper/server/member
        zookeeper/tree/data_node
        zookeeper/protocol/paths
        zookeeper/server/prep_request_processor
        zookeeper/tree/permissions
        zookeeper/tree/quota
        zookeeper/server/reads
        zookeeper/server/responses
        zookeeper/server/request
        zookeeper/server/server
        zookeeper/server/session_tracker
        zookeeper/persistence/snapshot
        zookeeper/server/stats
        zookeeper/persistence/store
        zookeeper/server/timings
        zookeeper/tree/data_tree
        zookeeper/persistence/txn_log
        zookeeper/protocol/txns
        zookeeper/tree/watches
    """,
    "store": """
        consensus/paxos/acceptor
        consensus/paxos/validation
        consensus/paxos/journal
        consensus/paxos/leader
        consensus/paxos/links
        consensus/paxos/log
        consensus/paxos/wire
        kv/protocol/validation
        kv/protocol/commands
        kv/server/connections
        kv/server/expiry
        kv/server/server
        kv/store/intents
        kv/protocol/items
        kv/store/state_machine
        kv/store/mvcc
        kv/protocol/results
        kv/server/service
        kv/server/fair_queue
        kv/server/watches
        kv/protocol/wire
    """,
}

# Else each call between compiled functions goes through the dynamic linker's table, and none is inlined.
DIRECT_CALLS = ["-fvisibility=hidden", "-fno-plt"]


def extensions() -> list[Extension]:
    from mypyc.build import mypycify

    # the packages that uncompiled modules import need not be there
    options = ["--follow-imports=silent", "--ignore-missing-imports", "--no-warn-unused-ignores"]
    found: list[Extension] = []
    for name, modules in COMPILED.items():
        paths = [f"src/quorate/{module}.py" for module in modules.split()]
        found += mypycify([*options, *paths], group_name=f"quorate.{name}", opt_level="2", debug_level="0")
    for extension in found:
        extension.extra_compile_args = [*extension.extra_compile_args, *DIRECT_CALLS]
    return found


wanted = os.environ.get("QUORATE_USE_MYPYC", "") not in ("", "0")
setup(
    # asked for before a build in an environment of its own
    setup_requires=["mypy>=2.4"] if wanted else [],
    # other steps than this one need no compiler, and take no minutes
    ext_modules=extensions() if wanted and "bdist_wheel" in sys.argv else [],
)
