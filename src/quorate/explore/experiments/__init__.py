"""The kinds of experiments. Each is a direct subclass of ``ExperimentKind``.

``plan`` imports every module of this package, so a new kind needs only its own file. Races have the lowest rank because
they find the most bugs. Kills and SIGTERM have the highest, because restarts are slow.
"""
