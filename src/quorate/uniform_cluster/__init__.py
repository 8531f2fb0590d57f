"""Produces the members for the options of ``quorate up`` and for the fixtures.

Such a cluster is uniform: unlike those of a compose file, all members of a service have the same settings.
"""
