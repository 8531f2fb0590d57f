"""Consul's DNS interface.

It serves names such as ``[tag.]web.service.consul``, ``_web._tcp.service.consul``, ``ext.node.consul`` and
``db.query.consul``, and reverse lookups.
"""
