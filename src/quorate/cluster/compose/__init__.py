"""Reads compose files, and returns one member for each container (docs/testing/compose.md).

``document`` merges the files. ``network`` gives each container its address, and ``container`` holds its variables and
files. ``shell`` works out which server the container's command starts, and the matching module of ``images`` writes
that server's configuration. ``composition`` does all of this in order. The servers find each other by their host names,
as they would in containers. Quorate connects servers itself only for Kafka brokers that have no controllers.

A compose file is data from a repository that the user may have just cloned. Unless the user gives a ``Permission``,
it cannot make Quorate run a program, read a file outside the project, or write outside the members' folders.
"""
