#!/usr/bin/env bash
# librdkafka: with topic.metadata.propagation.max.ms above 2,147,483 (36 minutes), a producer does not wait at all.
#
# The setting is the time for which records wait for a missing topic to appear, and its documented range ends at
# 3,600,000. rd_kafka_topic_set_notexists multiplies it by 1000 in a 32-bit int, so the time becomes negative, and the
# records fail with the first metadata response.
#
# Seen with confluent-kafka 2.16.2; this script uses its mock broker. Workaround: at most 2,147,483.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check confluent-kafka==2.16.2

"$folder/venv/bin/python" - <<'PYTHON'
from confluent_kafka import Producer


def outcome(milliseconds):
    """What has happened to a record for a missing topic after five seconds."""
    producer = Producer({"test.mock.num.brokers": 1, "allow.auto.create.topics": False, "log_level": 3,
                         "topic.metadata.propagation.max.ms": milliseconds})
    errors = []
    producer.produce("missing", b"x", on_delivery=lambda error, _: errors.append(error))
    producer.flush(5)
    result = "waits" if not errors else errors[0].name() if errors[0] else "delivered"
    print(f"topic.metadata.propagation.max.ms={milliseconds}: {result}")
    producer.purge()
    producer.flush(0)
    return result


assert [outcome(value) for value in (2_147_483, 2_147_484, 3_600_000)] == ["waits", *["UNKNOWN_TOPIC_OR_PART"] * 2]
PYTHON
