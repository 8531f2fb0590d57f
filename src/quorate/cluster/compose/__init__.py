"""Reads compose files, and returns one member for each container (docs/testing/compose.md).

``document`` merges the files. ``network`` gives each container its address, and ``container`` holds its variables and
files. ``shell`` works out which server the container's command starts, and the matching module of ``images`` writes
that server's configuration. ``composition`` does all of this in order. The servers find each other by their host names,
as they would in containers. Quorate connects servers itself only for Kafka brokers that have no controllers.

A compose file is data from a repository that the user may have just cloned. Unless the user gives a ``Permission``,
it cannot make Quorate run a program, read a file outside the project, or write outside the members' folders.

A data folder has a subfolder ``<service>/@<name>`` for each container, such as ``postgres/@db``. A start is refused if
it could destroy stored data, for example after a change of the voters or of their ids, a renamed service, or a change
of Redis's ``appendonly`` that would start it empty. These changes are accepted:

* A server that does not vote is added. It starts empty, and joins the cluster.
* One server's folder is lost. The server rejoins the others, even if it is a Consul server with ``-bootstrap``. If it
  is the only server in its cluster, it starts empty.
* The file makes another Redis server the master, and there are sentinels. If the Redis servers already have data, the
  previous master keeps its role.
* The Redis master has lost its data, and there are sentinels. If exactly one replica has data, that replica becomes the
  master.

Settings for JMX, Log4j and the numbers of threads are ignored without a warning.
"""
