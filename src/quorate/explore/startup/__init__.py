"""The folder that a search puts on the ``PYTHONPATH`` of its command."""
