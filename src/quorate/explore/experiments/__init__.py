"""The kinds of experiments. Each is a direct subclass of ``ExperimentKind``.

``plan`` imports every module of this package, so a new kind needs only its own file. Races have the lowest rank because
they find the most bugs. Kills and SIGTERM have the highest, because restarts are slow.

A kill is skipped if an injected error at the same step has made the action fail and stop writing, because it would
leave the same data. This applies only to applications that have no background work and touch no data at startup.
Likewise, once a web app has finished one open request after SIGTERM, its other requests to the same service get none.
"""
