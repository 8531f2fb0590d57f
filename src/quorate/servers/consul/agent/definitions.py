"""Turns the service and check definitions of configuration files into records, with the rules of the HTTP API."""

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from quorate.errors import ConfigError
from quorate.servers.consul.agent.state import CheckDefinition, ServiceDefinition
from quorate.servers.consul.catalog.definitions import decode_definition, parse_agent_check, parse_service
from quorate.servers.consul.config.model import AgentConfig, Definition
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields
from quorate.servers.registry.state.records import SCRIPT, Check

Definitions = tuple[list[ServiceDefinition], list[CheckDefinition]]


def parse_definitions(config: AgentConfig) -> Definitions:
    """Return the services and checks that the files define. Raises ConfigError, which names the file and line."""
    services, checks = [], []
    for definition in config.services:
        with _decoded(definition, "service") as fields:
            instance = parse_service(fields)
            _check_scripts(instance.checks, config)
        services.append(ServiceDefinition(instance, definition.token, definition.source))
    for definition in config.checks:
        with _decoded(definition, "check") as fields:
            check, service = parse_agent_check(fields)
            _check_scripts([check], config)
        checks.append(CheckDefinition(check, service, definition.token, definition.source))
    return services, checks


@contextmanager
def _decoded(definition: Definition, kind: str) -> Iterator[Fields]:
    try:
        yield decode_definition(json.dumps(definition.body, default=dict).encode())
    except HttpError as error:
        raise ConfigError(f"{kind}: {error}", definition.source or None) from None


def _check_scripts(checks: Iterable[Check], config: AgentConfig) -> None:
    if not config.enable_local_script_checks and any(check.kind == SCRIPT for check in checks):
        raise HttpError(500, "Scripts are disabled on this agent, expected enable_local_script_checks = true")
