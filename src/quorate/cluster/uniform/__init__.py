"""Produces the members of a cluster that is described by the options of ``quorate up`` or by the test fixtures.

Such a cluster is uniform: all members of a service have the same settings. In a compose file, they may differ.
"""
