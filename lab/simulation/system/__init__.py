"""An operating system in virtual time, on which ``quorate`` commands and their clients run unchanged.

The other simulations start a protocol's core. This one starts at the command line, so it includes the parsing of
configuration files, the checks at start-up, the offline commands and ``quorate status``. Files are real. The clock,
sockets, threads, signals and random numbers are virtual. It has no power loss and no TLS.
"""
