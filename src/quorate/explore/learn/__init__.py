"""The fault-free runs from which the search learns a ``Profile`` and the workloads, before it plans experiments."""
