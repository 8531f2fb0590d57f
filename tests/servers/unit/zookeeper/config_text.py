"""Parses a zoo.cfg from a string, without real files."""

from quorate.servers.zookeeper.config import parser
from quorate.servers.zookeeper.config.member_config import MemberConfig


def read(text: str, myid: str | None = None, **files: str) -> MemberConfig:
    """Parse ``text`` after a dataDir and a clientPort. ``files`` maps file names (``_`` for ``.``) to contents."""
    contents = {name.replace("_", "."): content.encode() for name, content in files.items()}
    if myid is not None:
        contents["/data/myid"] = myid.encode()
    return parser.parse(
        b"dataDir=/data\nclientPort=2181\n" + text.encode(), "zoo.cfg", contents.__getitem__, contents.__contains__
    )
