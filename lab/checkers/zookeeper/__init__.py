"""The checker for ZooKeeper's guarantees. It uses the clients' history, and the committed log if that is available.

It checks linearizable writes, FIFO client order, monotonic reads, watch events that precede the data they announce,
sessions and ephemeral nodes, sequential names, and the atomicity of multi ("ZooKeeper: Wait-free coordination for
Internet-scale systems", 2010, section 2.3; "ZooKeeper Programmer's Guide").

All values in the history are JSON. A process is one session, so a client's next session is another process. Requests
may be pipelined, and their replies arrive in order. The operations are::

    name      key   value                                            result, if ok
    connect   -     {"timeout": ms}                                  {"session": int, "zxid": the last one seen}
    create    path  {"data", "ephemeral", "sequential", "container"} {"path"}
    delete    path  {"version"}                                      {}
    set       path  {"data", "version"}                              {"stat"}
    get       path  {"watch": bool}                                  {"data", "stat"}
    exists    path  {"watch": bool}                                  {"stat": Stat or None}
    children  path  {"watch": bool}                                  {"children": sorted names, "stat"}
    multi     -     {"ops": [[name, path, value], ...]}              {"results": a result for each}
    sync      path  {}                                               {}
    add_watch path  {"recursive": bool}                              {}
    close     -     {}                                               {}

A result also has the ``"zxid"`` of the reply header. If the client library does not expose it, fewer checks apply. A
request that the server rejected is ``fail`` with ``{"zxid", "error": code}``, and a multi adds ``"results"`` with a
code for each part. Data are strings. A Stat is ``{"czxid", "mzxid", "pzxid", "version", "cversion", "aversion",
"ephemeralOwner", "dataLength", "numChildren"}``.

Three notifications are recorded as operations that complete at once: ``event`` (with a path and
``{"type": "created" | "deleted" | "changed" | "child"}``), ``disconnected`` and ``expired``.
"""

from lab.checkers.history import History
from lab.checkers.zookeeper import order, watches
from lab.checkers.zookeeper.acknowledged_writes import AcknowledgedWrites
from lab.checkers.zookeeper.replay import Log, Replay, differences

__all__ = ["Log", "Replay", "check", "differences"]


def check(history: History, replay: Replay | None = None) -> list[str]:
    """Return one sentence per finding. ``replay`` is the replay of all committed transactions against ``history``."""
    found = order.check(history)
    if replay is None:
        known = AcknowledgedWrites(history)
        return [*found, *known.findings(history), *watches.check(history, known.changes)]
    return [*found, *replay.findings, *watches.check(history, replay.changes)]
