"""The explorer, an explicit-state model checker, and its state spaces over the production cores."""

from quorate.builds import prefer_sources

# The state spaces pickle the cores, so they need the uncompiled modules.
prefer_sources("quorate.consensus.")
