"""Consul's prepared queries (``/v1/query``).

``near`` only moves the named node to the front. A template's ``${…}`` may contain only a variable or ``match(1)``.
"""
