"""The ``quorate`` command: argument parsing and output."""

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.
