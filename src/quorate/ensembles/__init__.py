"""Produces the members of uniform ensembles, which the options of ``quorate up`` and the fixtures describe."""
