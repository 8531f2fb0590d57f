"""The local agent: one host's services and checks, which it stores, runs and serves itself.

``state``, ``journal``
    the registrations, in memory and in ``data_dir``;
``health``
    runs the checks.

``quorate.node.consul_agent`` makes a process of them.
"""
