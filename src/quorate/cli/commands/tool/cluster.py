"""``kafka-broker-api-versions``, ``kafka-cluster``, ``kafka-leader-election`` and ``kafka-metadata-quorum``."""

import json
from collections.abc import Sequence

from quorate.cli.commands.tool.common import Parser, run, write
from quorate.cluster.inspection.errors import InspectionError, UnreachableError
from quorate.cluster.inspection.kafka import KafkaClient
from quorate.cluster.inspection.kafka.connections import address_of, check
from quorate.servers.kafka.client.rules import broker_versions
from quorate.servers.kafka.log.meta_properties import id_text
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.apis import VERSIONS


def broker_api_versions(words: Sequence[str]) -> int:
    parser = Parser("kafka-broker-api-versions")
    parser.add_connection()
    # Unlike the other tools, the original fails at once if it cannot connect.
    return run(parser.parse_args(words), _print_versions, brokers=0)


async def _print_versions(client: KafkaClient) -> None:
    brokers = (await client.cluster()).brokers
    if not brokers:
        raise UnreachableError("the cluster has no live broker")
    software = {"client_software_name": "quorate", "client_software_version": "1"}
    for broker in brokers:
        name = f"{broker.address} (id: {broker.id} rack: {broker.rack or 'null'} isFenced: false)"
        try:
            versions = broker_versions(await client.request(broker.address, Api.API_VERSIONS, software))
        except InspectionError as error:
            write(f"{name} -> ERROR: {error}")
            continue
        rows = []
        for api in sorted(VERSIONS.keys() & versions.keys()):
            minimum, maximum = versions[api]
            span = maximum if minimum == maximum else f"{minimum} to {maximum}"
            title = Api(api).name.title().replace("_", "")
            rows.append(f"\t{title}({api:d}): {span} [usable: {min(maximum, VERSIONS[Api(api)][1])}]")
        write(f"{name} -> (", *(f"{row}," for row in rows[:-1]), *rows[-1:], ")")


def cluster_id(words: Sequence[str]) -> int:
    parser = Parser("kafka-cluster")
    parser.add_argument("action", choices=["cluster-id"])
    parser.add_connection("--config", "-c")

    async def work(client: KafkaClient) -> None:
        write(f"Cluster ID: {(await client.cluster()).id}")

    return run(parser.parse_args(words), work)


def leader_election(words: Sequence[str]) -> int:
    kinds = ["PREFERRED", "UNCLEAN"]
    parser = Parser("kafka-leader-election")
    parser.add_connection("--admin.config")
    parser.add_argument("--election-type", type=str.upper, choices=kinds, required=True)
    selection = parser.add_mutually_exclusive_group(required=True)
    selection.add_argument("--all-topic-partitions", action="store_true")
    selection.add_argument("--topic")
    parser.add_argument("--partition", type=int)
    arguments = parser.parse_args(words)
    if (arguments.topic is None) != (arguments.partition is None):
        parser.error("--topic and --partition must be used together")
    kind = arguments.election_type
    chosen = None if arguments.topic is None else [{"topic": arguments.topic, "partitions": [arguments.partition]}]

    async def work(client: KafkaClient) -> None:
        message = {"election_type": kinds.index(kind), "topic_partitions": chosen}
        response = await client.request_any(Api.ELECT_LEADERS, message)
        check(response, "elect leaders")
        names: dict[int, list[str]] = {}
        for topic in response["replica_election_results"]:
            for row in topic["partition_result"]:
                names.setdefault(row["error_code"], []).append(f"{topic['topic']}-{row['partition_id']}")
        if elected := names.pop(ErrorCode.NONE, None):
            write(f"Successfully completed leader election ({kind}) for partitions {', '.join(elected)}")
        if unchanged := names.pop(ErrorCode.ELECTION_NOT_NEEDED, None):
            write(f"Valid replica already elected for partitions {', '.join(unchanged)}")
        if names:
            failures = "; ".join(f"{', '.join(failed)}: {ErrorCode(code).name}" for code, failed in names.items())
            raise InspectionError(f"Error completing leader election ({kind}) for partitions {failures}")

    return run(arguments, work)


def metadata_quorum(words: Sequence[str]) -> int:
    parser = Parser("kafka-metadata-quorum")
    parser.add_connection()
    parser.add_argument("action", choices=["describe"])
    parser.add_argument("--status", action="store_true", required=True)
    return run(parser.parse_args(words), lambda client: client.retry(lambda: _print_quorum(client)))


async def _print_quorum(client: KafkaClient) -> None:
    message = {"topics": [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]}
    response = await client.request_any(Api.DESCRIBE_QUORUM, message)
    check(response, "describe the quorum")
    quorum = response["topics"][0]["partitions"][0]
    check(quorum, "describe the quorum")
    endpoints = {
        node["node_id"]: [f"{each['name']}://{address_of(each)}" for each in node["listeners"]]
        for node in response["nodes"]
    }

    def replica(row: Message) -> Message:
        directory, id = row["replica_directory_id"], row["replica_id"]
        optional = {"directoryId": any(directory) and id_text(directory), "endpoints": endpoints.get(id)}
        return {"id": id} | {name: value for name, value in optional.items() if value}

    voters = quorum["current_voters"]
    last = min(voters, key=lambda row: row["log_end_offset"])
    leader = next((row for row in voters if row["replica_id"] == quorum["leader_id"]), last)
    times = leader["last_caught_up_timestamp"], last["last_caught_up_timestamp"]
    fields = {
        "ClusterId": (await client.cluster()).id,
        "LeaderId": quorum["leader_id"],
        "LeaderEpoch": quorum["leader_epoch"],
        "HighWatermark": quorum["high_watermark"],
        "MaxFollowerLag": leader["log_end_offset"] - last["log_end_offset"],
        "MaxFollowerLagTimeMs": 0 if last is leader else -1 if -1 in times else times[0] - times[1],
        "CurrentVoters": json.dumps([replica(row) for row in voters]),
        "CurrentObservers": json.dumps([replica(row) for row in quorum["observers"]]),
    }
    write(*(f"{name + ':':24}{value}" for name, value in fields.items()))
