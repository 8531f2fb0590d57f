"""Lists the dependencies, and compiles the hot modules with mypyc if QUORATE_USE_MYPYC=1 (``make wheel COMPILED=1``).

All other build settings are in pyproject.toml. Clones, editable installs and all other wheels run pure Python.
docs/decisions/0026 has the measurements.
"""

import os
import platform
import sys

from setuptools import Extension, setup

# librt is alpha, and a compiled wheel checks its binary interface on import. So the build has the same bounds.
LIBRT = "librt>=0.17,<0.18"
# docs/dependencies.md gives the reasons, and requirements/runtime.txt the pins.
DEPENDENCIES = [
    "cramjam>=2.15",
    "dnspython>=2.7",
    "fastcrc>=0.5",
    "h11>=0.16",
    "h2>=4.3",
    "Jinja2>=3.1.6",
    "kafka-python>=2.2",
    "kazoo>=2.10",
    LIBRT,
    "prometheus-client>=0.21",
    "redis>=5",
    "uvloop>=0.21",
]
# google-re2 is required only where it has a wheel, because its source needs a C++ compiler, Abseil and RE2.
RE2 = [
    "google-re2>=1.1; sys_platform == 'linux' and (platform_machine == 'x86_64' or platform_machine == 'aarch64')",
    # Later releases have no wheels for macOS 14 (Darwin 23), and earlier ones none for Python 3.15.
    "google-re2>=1.1,<=1.1.20251105; sys_platform == 'darwin' and python_version < '3.15'",
    "google-re2>=1.1; sys_platform == 'darwin' and python_version >= '3.15' and 'Version 23.' not in platform_version",
]
# It has no wheels for musl either. No marker tells musl from glibc, so a build on musl omits the requirement.
IS_MUSL = sys.platform == "linux" and platform.libc_ver()[0] != "glibc"

# These modules are on the write path, but are not compiled:
# - consensus/zab/election, election_links: they are idle while a leader serves, and the simulation subclasses the
#   election.
# - errors: uncompiled modules subclass its classes, which mypyc does not allow.
# - runtime/net/stream, tls_stream: their classes extend asyncio's.
# - runtime/disk/aio_fsync, open_files: they mostly make system calls, and tests replace those calls.
# - consensus/paxos/group, peer: the simulation's checker intercepts their calls.
# - consensus/paxos/host: the Kafka controller subclasses its class.
# - consensus/paxos/messages: its comparisons use __slots__.
# - kafka/protocol/compiler, messages: their time goes into the codecs that they generate at run time.
# - kafka/protocol/errors: uncompiled modules subclass KafkaError.
# - kafka/network/counters, kafka/metadata: they copy and compare objects by the names in __slots__.
# - transactions: it consists of generators, which are no faster when compiled.
#
# The simulation patches kv, kafka and consensus/paxos only to plant bugs, which requires pure Python.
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
        zookeeper/server/local_sessions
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
        kv/server/retention
        kv/server/watches
        kv/protocol/wire
    """,
    "kafka": """
        kafka/apis/fetch
        kafka/apis/fetch_session
        kafka/apis/produce
        kafka/apis/produce_batching
        kafka/coordinator/broker_client
        kafka/coordinator/shards
        kafka/coordinator/transaction/coordinator
        kafka/coordinator/transaction/marker_channel
        kafka/coordinator/transaction/metadata
        kafka/coordinator/transaction/operation
        kafka/coordinator/transaction/shard
        kafka/coordinator/transaction/transitions
        kafka/coordinator/transaction/write_txn_markers
        kafka/coordinator/transaction_verification
        kafka/coordinator/write_batcher
        kafka/coordinator/writer
        kafka/log/files/evidence
        kafka/log/files/flusher
        kafka/log/files/health
        kafka/log/files/log_files
        kafka/log/files/recovery_point
        kafka/log/files/segments
        kafka/log/files/tasks
        kafka/log/files/writer
        kafka/log/partition
        kafka/log/producer_state
        kafka/log/segment
        kafka/log/tail_cache
        kafka/log/validation
        kafka/log/volume
        kafka/network/dispatch
        kafka/network/network_client
        kafka/network/purgatory
        kafka/network/request
        kafka/network/socket_server
        kafka/protocol/batches
        kafka/protocol/bounds
        kafka/protocol/fetch/request
        kafka/protocol/fetch/response
        kafka/protocol/frames
        kafka/protocol/header
        kafka/protocol/produce
        kafka/protocol/replica_fetch
        kafka/protocol/varints
        kafka/replication/contract
        kafka/replication/follower_session
        kafka/replication/follower_state
        kafka/replication/isr
        kafka/replication/partition
        kafka/replication/replica
        kafka/replication/replica_fetcher
    """,
}

# Without these flags, calls between compiled functions go through the PLT and are never inlined.
DIRECT_CALLS = ["-fvisibility=hidden", "-fno-plt"]


def extensions() -> list[Extension]:
    from mypyc.build import mypycify

    # The dependencies of uncompiled modules need not be installed.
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
    install_requires=DEPENDENCIES if IS_MUSL else DEPENDENCIES + RE2,
    # An isolated build installs these first.
    setup_requires=["mypy>=2.4", LIBRT] if wanted else [],
    # Only the wheel build needs the compiler, which takes minutes.
    ext_modules=extensions() if wanted and "bdist_wheel" in sys.argv else [],
)
