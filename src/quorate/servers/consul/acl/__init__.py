"""Consul's ACL system: the rule language, and the resolution of tokens to authorizers."""
