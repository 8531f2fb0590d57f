"""Gives each process of the application a private network, so that it can keep its own settings.

In a private network, every name and every address leads to the search. It listens there on the usual ports of the
servers, and all other connections are refused.

- ``isolation`` chooses the mechanism, and ``networks`` listens and connects in a network of any kind.
- ``namespaces`` creates network namespaces.
- ``filtered`` imitates them with the filter of ``seccomp``. ``socket_calls`` and ``read_only_files`` answer its calls.
- ``unix_sockets`` decides which Unix sockets may be used.
- ``names`` answers the DNS queries.
- ``gateway`` lets a client log in with any user name and password.
- ``outside`` forwards the connections that the scenario allows.

Both copies of an app have the same ``$WEB`` in their networks, as they do behind a load balancer.

With either mechanism, programs that gain privileges, such as ``sudo`` and the launchers in ``/snap/bin``, work only if
the search runs as root. For a snap, put its own ``bin`` folder on the ``PATH``. The seccomp filter has further limits:

- A socket call may fail if a signal arrives at that moment. That concerns Python programs that handle frequent signals
  with ``signal.signal``.
- UDP works only for DNS, and 32-bit programs cannot run.
- On Ubuntu, a daemon whose parent has ended cannot use the network, unless an app or ``build`` has started it.

With ``openapi``, the namespaces also put an overlay on the repository. Without root, the apps then cannot rename its
folders, or write to files of another user or group.
"""
