"""The servers, one package for each. ``consensus`` has Zab and Multi-Paxos, and ``node`` has the server processes.

The tools and the libraries may import only a server's protocol, configuration and client modules.
"""
