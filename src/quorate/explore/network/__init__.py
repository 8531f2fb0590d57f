"""Gives each process of the application a private network, so that it can keep its own settings.

In a private network, every name and every IPv4 address leads to the process's own loopback interface. The search
listens there on the usual ports of the servers, and all other connections are refused.

- ``namespaces`` creates the networks, and ``networks`` listens and connects in them.
- ``names`` answers the DNS queries.
- ``gateway`` lets a client log in with any user name and password.
- ``outside`` forwards the connections that the scenario allows.
"""
