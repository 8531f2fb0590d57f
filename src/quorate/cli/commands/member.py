"""``quorate member``: lists and changes the members of a key-value store cluster.

It contacts a member on this machine through the unix socket in its data directory. Each shard has its own Paxos group
and leader, and a change is applied to one group after another. After a failure, running the same command again skips
the completed groups and continues with the rest.
"""

import argparse

from quorate.cli import output
from quorate.cluster import discovery
from quorate.cluster.admin_client import AdminClient, sockets
from quorate.common.address import is_host_port
from quorate.errors import UsageError
from quorate.kv.protocol.coordinator_auth import coordinators_key
from quorate.runtime.disk.secret_files import make_key, read_keys

_DAY_SECONDS = 86_400


def add_arguments(parser: argparse.ArgumentParser) -> None:
    where = argparse.ArgumentParser(add_help=False)
    place = where.add_mutually_exclusive_group()
    place.add_argument(
        "--data-dir",
        metavar="DIR",
        help="the data folder of `quorate up`, or of a member on this machine (default: the running cluster)",
    )
    place.add_argument("--file", metavar="FILE.toml", help="the configuration of a member on this machine")
    where.add_argument(
        "--timeout",
        type=float,
        default=30.0,
        metavar="SECONDS",
        help="time allowed for a new member to catch up, per group (default: %(default)g)",
    )
    output.add_argument(where)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    actions.add_parser("list", parents=[where], help="show the members and the leader of every group")
    add = actions.add_parser("add", parents=[where], help="add a member, which must already be running")
    replace = actions.add_parser("replace", parents=[where], help="add a member, then remove the one that it replaces")
    replace.add_argument("old", type=int, metavar="OLD", help="the ID of the member to remove; it may be dead")
    for sub in (add, replace):
        sub.add_argument("id", type=int, metavar="ID", help="the new member's ID, which must never have been used")
        for name in ("peer", "client", "http"):
            sub.add_argument(f"--{name}", metavar="HOST:PORT", required=True, help=f"its {name} address")
    remove = actions.add_parser("remove", parents=[where], help="remove a member; it may be dead")
    remove.add_argument("id", type=int, metavar="ID")
    lead = actions.add_parser(
        "lead", parents=[where], help="transfer the leadership of all groups to a member, for example before a restart"
    )
    lead.add_argument("id", type=int, metavar="ID")
    key = actions.add_parser("key", help="create the key with which the members of a cluster authenticate each other")
    key.add_argument("key", metavar="FILE", help="the new file; copy it to every member's host (docs/kv.md)")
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
    if not 0 < arguments.timeout <= _DAY_SECONDS:
        raise UsageError(
            f"--timeout: expected more than 0 and at most {_DAY_SECONDS} seconds, found {arguments.timeout:g}"
        )
    cluster = AdminClient(sockets(arguments.file or discovery.find_folder(arguments.data_dir)), arguments.timeout)
    query = f"?timeout_ms={int(arguments.timeout * 1000)}"
    if arguments.action == "list":
        _list(cluster, arguments.json)
        return 0
    for group in cluster.groups():
        if arguments.action in ("add", "replace"):
            given = {name: getattr(arguments, name) for name in ("peer", "client", "http")}
            for text in given.values():
                if not is_host_port(text):
                    raise UsageError(f"{text!r} is not an address, expected host:port")
            cluster.change(group, "PUT", f"groups/{group}/members/{arguments.id}{query}", given)
        if arguments.action in ("remove", "replace"):
            gone = arguments.old if arguments.action == "replace" else arguments.id
            cluster.change(group, "DELETE", f"groups/{group}/members/{gone}{query}")
        if arguments.action == "lead" and cluster.leader(group) != arguments.id:
            cluster.change(group, "PUT", f"groups/{group}/leader/{arguments.id}")
    _list(cluster, arguments.json)
    return 0


def _list(cluster: AdminClient, as_json: bool) -> None:
    header = ("group", "member", "role", "peer", "client", "http")
    rows = []
    for group in cluster.status()["groups"]:
        leader = cluster.leader(group["group"])
        for member in group["members"]:
            role = "leader" if member["id"] == leader else "follower"
            rows.append((group["group"], member["id"], role, *map(member.get, header[3:])))
    output.print_rows(as_json, header, rows)
