"""``quorate member``: lists and changes the members of a key-value store cluster or a ZooKeeper ensemble.

For the store, it contacts a member on this machine through the unix socket in its data directory. After a failure,
running the same command again completes the change. ``cli.ensemble_members`` has ZooKeeper's part.

``move`` and ``force`` do not contact a running member. They act on the files of a stopped member.
"""

import argparse
import os

from quorate.cli import connection, output
from quorate.cluster import discovery
from quorate.cluster.admin_client import AdminClient, sockets
from quorate.common import properties
from quorate.common.address import is_host_port
from quorate.common.settings import from_properties
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import make_key, read_keys
from quorate.servers.kv.protocol.coordinator_auth import coordinators_key

_STORE_ONLY = ("file", "http")
_ZOOKEEPER_ONLY = ("address", "tls", "user", "password_file", "mechanism", "secure_client", "observer")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    where = connection.zookeeper_options()
    where.add_argument("--file", metavar="FILE.toml", help="the configuration of a store's member on this machine")
    where.add_argument(
        "--zookeeper", action="store_true", help="act on a ZooKeeper ensemble, which the connection options select"
    )
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    actions.add_parser("list", parents=[where], help="show the members and their roles")
    add = actions.add_parser("add", parents=[where], help="add a member, which must already be running")
    add.epilog = (
        "You can repeat a failed command. With --zookeeper, an existing ID changes that member's addresses, and makes "
        "it a voter, or an observer with --observer."
    )
    replace = actions.add_parser("replace", parents=[where], help="add a member, and remove the one that it replaces")
    replace.add_argument("old", type=int, metavar="OLD", help="the ID of the member to remove; it may be dead")
    for sub in (add, replace):
        sub.add_argument("id", type=int, metavar="ID", help="the new member's ID")
        sub.add_argument(
            "--peer", metavar="HOST:PORT", required=True, help="its peer address (ZooKeeper: HOST:QUORUM:ELECTION)"
        )
        sub.add_argument("--client", metavar="HOST:PORT", help="its client address")
        sub.add_argument("--http", metavar="HOST:PORT", help="its HTTP address (the store only)")
        sub.add_argument("--secure-client", metavar="HOST:PORT", help="its TLS client address (ZooKeeper only)")
        sub.add_argument("--observer", action="store_true", help="make it an observer (ZooKeeper only)")
    remove = actions.add_parser("remove", parents=[where], help="remove a member; it may be dead")
    remove.add_argument("old", type=int, metavar="ID")
    lead = actions.add_parser(
        "lead", parents=[where], help="transfer the leadership to a member, for example before a restart"
    )
    lead.add_argument("id", type=int, metavar="ID")
    move = actions.add_parser("move", help="let a stopped member of a store start with the new addresses in its file")
    move.epilog = (
        "To move all members at once, put all new addresses in every file, and run this command for each member."
    )
    move.add_argument("config", metavar="FILE.toml", help="its configuration file")
    output.add_argument(move)
    force = actions.add_parser(
        "force", help="let a stopped ZooKeeper member or Kafka controller start without the members that are lost"
    )
    force.add_argument(
        "config", metavar="FILE", nargs="?", help="its zoo.cfg or server.properties (default: the image's variables)"
    )
    output.add_argument(force)
    key = actions.add_parser("key", help="create the key with which the members of a cluster authenticate each other")
    key.epilog = (
        "To rotate the key without a restart, add the new key as the second line of the file. Then move it to the "
        "first line, and finally remove the old key. Complete each step on all hosts before the next. If coordinators "
        "have a derived key, generate and distribute it again after the new key has moved to the first line, and "
        "before you remove the old key."
    )
    key.add_argument(
        "key", metavar="FILE", help="the new file; copy it to every member's host, readable only by its owner"
    )
    key.add_argument(
        "--for-coordinators",
        metavar="KEY",
        help="instead, derive the key for transaction coordinators from the cluster key file KEY",
    )


def run(arguments: argparse.Namespace) -> int:
    """Run the action, and return 0. Raises UsageError or QuorateError."""
    if arguments.action == "key":
        cluster = arguments.for_coordinators
        make_key(arguments.key, [coordinators_key(key) for key in read_keys(cluster)] if cluster else ())
        return 0
    if arguments.action in ("move", "force"):
        summary = (_move if arguments.action == "move" else _force)(arguments.config)
        output.print_result(arguments, summary, {"summary": summary})
        return 0
    for name in _STORE_ONLY if arguments.zookeeper else _ZOOKEEPER_ONLY:
        if getattr(arguments, name, None):
            raise UsageError(
                f"--{name.replace('_', '-')} applies only {'without' if arguments.zookeeper else 'with'} --zookeeper"
            )
    if arguments.zookeeper:
        if arguments.action == "lead":
            raise UsageError(
                "a ZooKeeper ensemble cannot transfer its leadership; it elects a leader when that one stops"
            )
        from quorate.cli import ensemble_members

        ensemble_members.run(arguments)
        return 0
    if arguments.file and arguments.data_dir:
        raise UsageError("--file and --data-dir exclude each other")
    if arguments.action in ("add", "replace") and not (arguments.client and arguments.http):
        raise UsageError("a member of the store needs --peer, --client and --http")
    timeout = connection.timeout(arguments)
    cluster = AdminClient(sockets(arguments.file or discovery.find_folder(arguments.data_dir)), timeout)
    query = f"?timeout_ms={int(timeout * 1000)}"
    if arguments.action in ("add", "replace"):
        addresses = {name: getattr(arguments, name) for name in ("peer", "client", "http")}
        for text in addresses.values():
            if not is_host_port(text):
                raise UsageError(f"{text!r} is not an address, expected host:port")
        cluster.change("PUT", f"members/{arguments.id}{query}", addresses)
    if arguments.action in ("remove", "replace"):
        cluster.change("DELETE", f"members/{arguments.old}{query}")
    if arguments.action == "lead" and cluster.leader() != arguments.id:
        cluster.change("PUT", f"leader/{arguments.id}")
    _list(cluster, arguments.json)
    return 0


def _move(file: str) -> str:
    from quorate.node.maintenance.store_directory import move

    return move(file)


def _force(file: str | None) -> str:
    names = os.environ if file is None else [each.key for each in from_properties(properties.read(file), file)]
    if any(name == "process.roles" or name.endswith("_PROCESS_ROLES") for name in names):
        from quorate.node.maintenance.forced_voters import force_controller

        return force_controller(file)
    from quorate.node.maintenance.forced_members import force
    from quorate.servers.zookeeper.config import environment

    return force(environment.load(file))


def _list(cluster: AdminClient, as_json: bool) -> None:
    header = ("id", "role", "peer", "client", "http")
    members = cluster.status()["members"]
    leader = cluster.leader()
    rows = []
    for member in members:
        role = "leader" if member["id"] == leader else "follower"
        rows.append((member["id"], role, *map(member.get, header[2:])))
    output.print_rows(as_json, header, rows)
