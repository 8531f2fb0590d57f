"""The servers, one package for each. ``consensus`` has Zab and Multi-Paxos. Their processes are in ``quorate.node``.

The tools and the libraries may import only a server's protocol, configuration and client modules.
"""
