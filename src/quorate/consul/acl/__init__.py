"""Consul's ACL system: rules, tokens and ``/v1/acl``."""
