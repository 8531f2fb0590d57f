"""The ``quorate`` command: argument parsing and output."""
