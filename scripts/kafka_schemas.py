"""Generate the message tables in src/quorate/servers/kafka/protocol/schemas from the JSON schemas in Kafka's jars.

For a new Kafka version, download the jars with scripts/deps/kafka and run ``python scripts/kafka_schemas.py``. Add each
new message to ``AREAS``; messages that are not listed there are skipped.
"""

import json
import re
from pathlib import Path
from typing import Any
from zipfile import ZipFile

ROOT = Path(__file__).parent.parent
LIBRARY = ROOT / ".deps" / "kafka" / "lib"
SCHEMAS = ROOT / "src" / "quorate" / "servers" / "kafka" / "protocol" / "schemas"

AREAS = {
    "data": (
        "Reading, writing and finding records",
        "Produce Fetch ListOffsets OffsetForLeaderEpoch DeleteRecords Metadata DescribeTopicPartitions ApiVersions",
    ),
    "groups": (
        "Consumer groups and their offsets",
        "FindCoordinator JoinGroup SyncGroup Heartbeat LeaveGroup OffsetCommit OffsetFetch OffsetDelete DescribeGroups "
        "ListGroups DeleteGroups ConsumerGroupHeartbeat ShareGroupHeartbeat ConsumerGroupDescribe",
    ),
    "transactions": (
        "Producer ids and transactions",
        "InitProducerId AddPartitionsToTxn AddOffsetsToTxn EndTxn WriteTxnMarkers TxnOffsetCommit "
        "DescribeProducers DescribeTransactions ListTransactions",
    ),
    "topics": (
        "Topics, partitions and log directories",
        "CreateTopics DeleteTopics CreatePartitions ElectLeaders AlterPartitionReassignments "
        "ListPartitionReassignments AlterReplicaLogDirs DescribeLogDirs",
    ),
    "cluster": (
        "Configurations, the cluster and its features",
        "DescribeConfigs AlterConfigs IncrementalAlterConfigs ListConfigResources DescribeCluster DescribeQuorum "
        "UpdateFeatures UnregisterBroker AddRaftVoter RemoveRaftVoter UnregisterController",
    ),
    "security": (
        "Authentication, access control and quotas",
        "SaslHandshake SaslAuthenticate DescribeAcls CreateAcls DeleteAcls DescribeClientQuotas AlterClientQuotas "
        "DescribeUserScramCredentials AlterUserScramCredentials",
    ),
    "brokers": (
        "Requests from brokers to the controller",
        "Envelope DefaultPrincipalData "
        "BrokerRegistration BrokerHeartbeat AlterPartition AllocateProducerIds AssignReplicasToDirs FetchSnapshot",
    ),
    "records": (
        "Records of internal topics and control batches, and the consumer protocol's subscriptions and assignments",
        "ConsumerProtocolSubscription ConsumerProtocolAssignment EndTxnMarker "
        "SnapshotHeaderRecord SnapshotFooterRecord KRaftVersionRecord VotersRecord "
        "OffsetCommitKey OffsetCommitValue GroupMetadataKey GroupMetadataValue "
        "ConsumerGroupCurrent* ConsumerGroupMember* ConsumerGroupMetadata* ConsumerGroupTarget* "
        "TransactionLogKey TransactionLogValue",
    ),
    "metadata": ("Records of __cluster_metadata", "*Record"),
}
"""The description and the messages of each module. An API name stands for its request and its response."""

EXTENSIONS = {
    "BrokerRegistrationRequest": (
        "metadata_positions bytes #100",
        "replaced_broker_epoch i64 #101 =-2",
        "unverified_topics [uuid] #102",
        "min_leader_epoch i32 #103",
    ),
    "BrokerRegistrationResponse": ("conflict bytes #102",),
    "BrokerHeartbeatRequest": ("wall_time_ms i64 #100 =-1", "metadata_positions bytes #101"),
    "BrokerHeartbeatResponse": ("metadata_offset i64 #100 =-1", "cluster_time_ms i64 #101 =-1", "conflict bytes #102"),
    "FetchRequest": ("metadata_positions bytes 12+ #100",),
    "FetchSnapshotRequest": ("metadata_positions bytes #100",),
    "PartitionChangeRecord": ("accepted_epoch i32 #100 =-1", "possible_loss i8 #103 =-1"),
    "PartitionRecord": ("accepted_epoch i32 #100 =-1", "possible_loss bool #103"),
}
"""The tagged fields that Quorate appends to Kafka's messages."""
EXTENSIONS_NOTE = (
    "Fields with tags from 100 are Quorate's own (see ``quorum.broker_lifecycle``). Apache Kafka skips unknown tags."
)
SHORT = {
    "int8": "i8",
    "int16": "i16",
    "uint16": "u16",
    "int32": "i32",
    "uint32": "u32",
    "int64": "i64",
    "float64": "f64",
}


COMMENT = re.compile(r'("[^"]*")|//.*|/\*[\s\S]*?\*/')
"""Matches a comment, or a string, which may contain slashes."""


def load() -> dict[str, Any]:
    schemas = {}
    for jar in sorted(LIBRARY.glob("kafka-*.jar")):
        with ZipFile(jar) as archive:
            for name in archive.namelist():
                if re.fullmatch(r"common/(message|metadata)/\w+\.json", name):
                    text = archive.read(name).decode()
                    schema = json.loads(COMMENT.sub(lambda match: match[1] or "", text))
                    if schema["validVersions"] != "none":
                        schemas[schema["name"]] = schema
    return dict(sorted(schemas.items()))


def snake(name: str) -> str:
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name.replace("KRaft", "Kraft")).lower()


def span(text: str, oldest: int, newest: int) -> tuple[int, int]:
    """Return the range of versions that ``text`` specifies, limited to ``oldest`` through ``newest``."""
    if text == "none":
        return 1, 0
    first, _, last = text.partition("-")
    if first.endswith("+"):
        return max(int(first[:-1]), oldest), newest
    return max(int(first), oldest), min(int(last or first), newest)


def versions(field_range: tuple[int, int], all: tuple[int, int]) -> str:
    """Format a field's version range. The result is empty if it equals the parent's range."""
    (first, last), (oldest, newest) = field_range, all
    if first > oldest:
        return f" {first}+" if last == newest else f" {first}-{last}"
    return "" if last == newest else f" -{last}"


def lines(fields: list[Any], structs: dict[str, Any], parent_range: tuple[int, int], depth: int) -> list[str]:
    out = []
    for field in fields:
        field_range = span(field.get("versions") or field["taggedVersions"], *parent_range)
        if field_range[0] > field_range[1]:
            continue
        type = field["type"]
        array = type.startswith("[]")
        inner = type[2:] if array else type
        children = field.get("fields") or structs.get(inner)
        type_name = "{}" if children else SHORT.get(inner, inner)
        line = f"{'  ' * depth}{snake(field['name'])} {f'[{type_name}]' if array else type_name}"
        line += versions(field_range, parent_range)
        null = span(field.get("nullableVersions", "none"), *field_range)
        if null[0] <= null[1]:
            assert null[1] == field_range[1], field
            line += "?" if null[0] == field_range[0] else f" ?{null[0]}+"
        if "tag" in field:
            line += f" #{field['tag']}"
        if field.get("ignorable"):
            line += " ~"
        # Kafka's generator treats a JSON null, unlike the string "null", as no default.
        default = str(field.get("default") or "").lower()
        if default.startswith("0x"):
            default = str(int(default, 16))
        if default not in ("", "0", "false"):
            line += f" ={default}"
        out.append(line)
        if children:
            out += lines(children, structs, field_range, depth + 1)
    return out


def clear_versions(fields: list[Any]) -> None:
    for field in fields:
        field["versions"] = "0+"


def table(schema: dict[str, Any]) -> str:
    if schema.get("type") == "coordinator-key":
        # A key has its record type where other records have their version.
        schema["validVersions"] = str(schema.pop("apiKey"))
        clear_versions(schema["fields"])
    elif schema.get("type") == "coordinator-value":
        del schema["apiKey"]
    if schema.get("latestVersionUnstable"):
        first, _, last = schema["validVersions"].partition("-")
        schema["validVersions"] = f"{first}-{int(last) - 1}"
    oldest, newest = span(schema["validVersions"], 0, 1 << 15)
    flexible = schema["flexibleVersions"].rstrip("+")
    head = f"{schema['name']} {oldest}-{newest}" + ("" if flexible == "none" else f" flexible {flexible}+")
    if "apiKey" in schema and not schema["name"].endswith(("Request", "Response")):
        head += f" key {schema['apiKey']}"
    structs = {struct["name"]: struct["fields"] for struct in schema.get("commonStructs", ())}
    rows = [head, *lines(schema["fields"], structs, (oldest, newest), 1)]
    rows += [f"  {field}" for field in EXTENSIONS.get(schema["name"], ())]
    return "\n".join(rows)


def main() -> None:
    schemas = load()
    placed: set[str] = set()
    for area, (description, names) in AREAS.items():
        wanted = []
        for name in names.split():
            if "*" in name:
                pattern = re.compile(name.replace("*", ".*"))
                wanted += [
                    known
                    for known in schemas
                    if pattern.fullmatch(known) and known not in placed and not known.endswith(("Request", "Response"))
                ]
            else:
                wanted += [name] if name in schemas else [f"{name}Request", f"{name}Response"]
        placed.update(wanted)
        text = "\n\n".join(table(schemas[name]) for name in wanted)
        note = f"\n\n{EXTENSIONS_NOTE}\n" if EXTENSIONS.keys() & wanted else ""
        (SCHEMAS / f"{area}.py").write_text(f'"""{description}.{note}"""\n\nTABLE = """\n{text}\n"""\n')
    skipped = [name for name in schemas if name not in placed]
    print("skipped:", *skipped)  # noqa: T201


if __name__ == "__main__":
    main()
