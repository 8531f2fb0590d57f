"""The record of the member list is outdated, because an Apache server has used the data directory since."""

import pytest
from tests.servers.simulation.zookeeper.test_restore_crashes import StandaloneServer
from tests.servers.unit.zookeeper.persistence.data_dir import FOLDER, apply, create

from quorate.common.disk import Write
from quorate.servers.consensus.zab.configuration import Configuration, parse
from quorate.servers.zookeeper.persistence.member_list_file import MemberListFile, ServedList
from quorate.servers.zookeeper.persistence.recovery import ACCEPTED_EPOCH, CURRENT_EPOCH, epoch_operations
from quorate.servers.zookeeper.persistence.snapshot import snapshot_file
from quorate.servers.zookeeper.server.membership import MembershipError
from quorate.servers.zookeeper.tree.data_tree import DataTree

ALONE = b"server.1=a:2888:3888\nversion=0"
THREE = b"server.1=a:2888:3888\nserver.2=b:2888:3888\nserver.3=c:2888:3888\nversion=0"
RECORDS = pytest.mark.parametrize("recorded", [Configuration(), parse(ALONE)], ids=["standalone", "alone"])


def server_with(recorded: Configuration, snapshot_epoch: int) -> StandaloneServer:
    """Return a standalone server in epoch 3, with a record of epoch 2 and a snapshot that lists three members."""
    server = StandaloneServer(1, 1)
    tree = apply(DataTree(), [create(snapshot_epoch << 32 | 1)])
    tree.publish_config(THREE, 0, 0)
    server.disks[1].make_folder(FOLDER)
    for operation in (
        Write(f"{FOLDER}/snapshot.{tree.last_zxid:x}", 0, list(snapshot_file(tree))),
        *epoch_operations(ACCEPTED_EPOCH, 3),
        *epoch_operations(CURRENT_EPOCH, 3),
        *MemberListFile(server.disks[1], "").step(ServedList(recorded, 2))[1],
    ):
        server.files[0].execute(operation)
    return server


@RECORDS
def test_record_does_not_hide_that_the_ensemble_has_grown(recorded: Configuration) -> None:
    with pytest.raises(MembershipError, match="belongs to an ensemble with voters 1, 2, 3"):
        server_with(recorded, snapshot_epoch=3).start()


@RECORDS
def test_list_from_before_the_record_does_not_count(recorded: Configuration) -> None:
    server_with(recorded, snapshot_epoch=2).start()
