"""The rule syntax of Consul before 1.4, in which every name is a prefix."""

import json
from itertools import takewhile

from quorate.servers.consul.acl.rules import NAMED_RESOURCES, Rule, parse


def parse_legacy(text: str) -> list[Rule]:
    """Parse legacy rules in HCL or JSON. Raises ValueError."""
    return [rule._replace(prefix=rule.kind in NAMED_RESOURCES) for rule in parse(text)]


def translate(text: str) -> str:
    """Return legacy rules in the current syntax. Of the comments, only leading ones remain. Raises ValueError."""
    comments = takewhile(lambda line: line.startswith(("#", "//")), text.lstrip().splitlines(keepends=True))
    blocks = [
        f'{rule.kind}_prefix {json.dumps(rule.name)} {{\n  policy = "{rule.policy}"\n}}'
        if rule.prefix
        else f'{rule.kind} = "{rule.policy}"'
        for rule in parse_legacy(text)
    ]
    return "".join(comments) + "\n\n".join(blocks)
