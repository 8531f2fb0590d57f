"""State spaces over the production cores, for the explorer."""

from quorate.common.mypyc import prefer_sources

# the spaces pickle the cores
prefer_sources("quorate.consensus.")
