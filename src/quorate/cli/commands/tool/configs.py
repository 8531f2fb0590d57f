"""``kafka-configs``, for the settings of topics and brokers, and for new SCRAM credentials."""

import argparse
import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from quorate.cli.commands.tool.common import Parser, describe_configs, only_with, request_about, run, write
from quorate.cluster.inspection.kafka import KafkaClient
from quorate.cluster.inspection.kafka.topics import BROKER, TOPIC, alter_configs
from quorate.errors import UsageError
from quorate.servers.kafka.client.login import SCRAM_HASHES

_TYPES: Final = ("topics", "brokers", "users")
_SOURCES: Final = {
    1: "DYNAMIC_TOPIC_CONFIG",
    2: "DYNAMIC_BROKER_CONFIG",
    3: "DYNAMIC_DEFAULT_BROKER_CONFIG",
    4: "STATIC_BROKER_CONFIG",
    5: "DEFAULT_CONFIG",
}


def _settings(text: str) -> dict[str, str]:
    """Parse ``a=1,b=[2,3]``. The error does not quote the text, which may hold a password."""
    found = {}
    for item in re.split(r",(?![^\[]*\])", text.rstrip(",")):
        name, equals, value = item.partition("=")
        if not equals:
            raise argparse.ArgumentTypeError("expected NAME=VALUE or NAME=[VALUE,VALUE], separated by commas")
        found[name.strip()] = value.strip().removeprefix("[").removesuffix("]").strip()
    return found


def main(words: Sequence[str]) -> int:
    parser = Parser("kafka-configs", description="It works on topics and brokers, and sets users' SCRAM passwords.")
    parser.add_connection(zookeeper=True)
    parser.add_actions("describe", "alter")
    kinds = parser.add_mutually_exclusive_group(required=True)
    kinds.add_argument("--entity-type", choices=_TYPES, action="append")
    for kind in _TYPES:
        kinds.add_argument(f"--{kind[:-1]}", dest=kind, metavar="NAME")
    names = parser.add_mutually_exclusive_group()
    names.add_argument("--entity-name", metavar="NAME")
    names.add_argument("--entity-default", dest="entity_name", action="store_const", const="", help="all brokers")
    parser.add_argument("--all", action="store_true", help="describe the static settings and the defaults too")
    parser.add_argument("--add-config", type=_settings, metavar="NAME=VALUE[,…]")
    parser.add_argument("--delete-config", action="append", metavar="NAME[,…]")
    arguments = parser.parse_args(words)
    only_with(arguments, ["alter"], "add-config", "delete-config")
    kind, *others = arguments.entity_type or [each for each in _TYPES if getattr(arguments, each) is not None]
    if others or (arguments.entity_name is not None and not arguments.entity_type):
        raise UsageError("expected one --entity-type with at most one name, or one of --topic, --broker and --user")
    name = arguments.entity_name if arguments.entity_type else getattr(arguments, kind)
    deleted = [key.strip() for keys in arguments.delete_config or () for key in keys.rstrip(",").split(",")]
    if twice := [key for key in deleted if key in (arguments.add_config or ())]:
        raise UsageError(f"{twice[0]} is in both --add-config and --delete-config")
    changes = dict.fromkeys(deleted) | (arguments.add_config or {})
    if name == "" and kind != "brokers":
        raise UsageError(f"--entity-default is supported only for brokers, and not for {kind}")
    if arguments.action == "alter" and (name is None or not changes):
        raise UsageError("--alter requires the name of an entity, and --add-config or --delete-config")
    if kind == "users" and (deleted or not changes or changes.keys() - SCRAM_HASHES.keys()):
        raise UsageError(f"for users, only --alter --add-config with {' or '.join(SCRAM_HASHES)} is supported")
    if changes:
        return run(arguments, lambda client: _alter(client, kind, name, changes))
    return run(arguments, lambda client: _describe(client, kind, name, arguments.all))


async def _describe(client: KafkaClient, kind: str, name: str | None, everything: bool) -> None:
    if kind == "topics":
        names = [topic.name for topic in await client.topics(internal=True, offsets=False)]
    else:
        names = [*(str(broker.id) for broker in (await client.cluster()).brokers), ""]
    if name is not None and name not in names:
        write(f"The {kind[:-1]} '{name}' doesn't exist and doesn't have dynamic config.")
        return
    for each in names if name is None else [name]:
        heading = f"{'All' if everything else 'Dynamic'} configs for {kind[:-1]} {each} are:"
        write(heading if each else "Default configs for brokers in the cluster are:")
        own_source = 1 if kind == "topics" else 2 if each else 3
        for row in await describe_configs(client, TOPIC if kind == "topics" else BROKER, each):
            if everything or row["config_source"] == own_source:
                synonyms = ", ".join(
                    f"{_SOURCES.get(one['source'], 'UNKNOWN')}:{one['name']}={_or_null(one['value'])}"
                    for one in row["synonyms"]
                )
                sensitive = str(row["is_sensitive"]).lower()
                write(f"  {row['name']}={_or_null(row['value'])} sensitive={sensitive} synonyms={{{synonyms}}}")


def _or_null(value: str | None) -> str:
    return "null" if value is None else value


async def _alter(client: KafkaClient, kind: str, name: str, changes: Mapping[str, str | None]) -> None:
    if kind == "topics":
        # Apache's tool accepts the deletion of any name, such as a setting of an older Kafka.
        known = {setting.name for setting in await client.topic_settings(name)}
        config = {key: value for key, value in changes.items() if value is not None or key in known}
        await client.alter_topic(name, config=config)
    elif kind == "brokers":
        subject = f"the settings of {f'broker {name}' if name else 'the cluster'}"
        send = partial(request_about, client, BROKER, name)
        await client.retry(lambda: alter_configs(send, BROKER, name, changes, subject))
    else:
        from quorate.testing.kafka_admin import add_scram_users

        for mechanism, text in changes.items():
            found = re.fullmatch(r"(?:iterations=([1-9][0-9]{0,4}),)?password=(.*)", text or "")
            if found is None:
                raise UsageError(f"{mechanism}: expected [password=TEXT] or [iterations=N,password=TEXT]")
            await add_scram_users(client, mechanism, {name: found[2]}, int(found[1] or 4096))
    entity = f"config for {kind[:-1]} {name}" if name else "default config for brokers in the cluster"
    write(f"Completed updating {entity}.")
