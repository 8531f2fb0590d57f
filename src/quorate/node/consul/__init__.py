"""The process of ``quorate consul agent``. A client agent imports no server code.

``process`` connects ``consul.agent`` to ports, files and signals. ``data_dir`` opens the data directory,
``tls`` builds the TLS contexts, and ``telemetry`` serves the metrics and the log. ``server`` is what ``-server`` adds.
"""
