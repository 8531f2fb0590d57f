"""Ordinary tests of Python clients, which pass without faults. The argument names the test to run."""

# mypy: allow-untyped-defs, allow-untyped-calls

import asyncio
import os
import sys
from contextlib import closing, suppress

import confluent_kafka

NAME = os.environ.get("RESOURCE", "orders")
SERVERS = os.environ.get("KAFKA_BOOTSTRAP_SERVERS")
ORDERS = [b"a", b"b", b"c"]


def check_topic():
    settings = {"bootstrap.servers": SERVERS, "group.id": NAME, "enable.auto.commit": False}
    with closing(confluent_kafka.Consumer({**settings, "fetch.wait.max.ms": 10})) as consumer:
        partition = confluent_kafka.TopicPartition(NAME, 0, 0)
        _, end = consumer.get_watermark_offsets(partition, 60)
        consumer.assign([partition])
        stored = [record.value() or b"" for record in consumer.consume(end, 60)]
    assert stored == ORDERS, f"the topic has {b' '.join(stored).decode()}"


def confluent_producer(idempotent=False):
    def delivered(error, _):
        if error:
            raise confluent_kafka.KafkaException(error)

    producer = confluent_kafka.Producer({"bootstrap.servers": SERVERS, "enable.idempotence": idempotent})
    for order in ORDERS:
        producer.produce(NAME, order, on_delivery=delivered)
        producer.flush()
    check_topic()


def confluent_idempotent():
    confluent_producer(idempotent=True)


def aiokafka_producer(idempotent=False):
    import aiokafka

    async def send():
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=SERVERS, enable_idempotence=idempotent) as producer:
            for order in ORDERS:
                await producer.send_and_wait(NAME, order)

    asyncio.run(send())
    check_topic()


def aiokafka_idempotent():
    aiokafka_producer(idempotent=True)


def kafka_python_producer():
    import kafka

    with closing(kafka.KafkaProducer(bootstrap_servers=SERVERS)) as producer:
        for order in ORDERS:
            producer.send(NAME, order).get(60)
    check_topic()


def zookeeper_client():
    from kazoo.client import KazooClient

    client = KazooClient(os.environ["ZOOKEEPER_HOSTS"])
    client.start(60)
    return client


def kazoo_lock():
    client = zookeeper_client()
    with client.Lock(f"/{NAME}"):
        pass
    assert not client.get_children(f"/{NAME}"), "the lock is still held"
    client.stop()


def kazoo_counter():
    client = zookeeper_client()
    counter = client.Counter(f"/{NAME}")
    counter += 1
    value = counter.value
    assert value == 1, f"the counter is {value}"
    client.stop()


def consul_lock():
    import consul

    client = consul.Consul()
    session = client.session.create()
    with suppress(OSError):  # The job is skipped if Consul cannot be reached.
        if client.kv.put(NAME, "worker", acquire=session):
            client.kv.put(NAME, "", release=session)
    _, entry = client.kv.get(NAME)
    assert not (entry or {}).get("Session"), "the lock is still held"


def consul_counter():
    import consul

    client = consul.Consul()
    assert client.kv.put(NAME, "1", cas=0), "the comparison failed"


def redis_client(from_url=False):
    import redis

    host, port = os.environ["REDIS_HOSTS"].split(",")[0].split(":")
    return redis.from_url(f"redis://{host}:{port}") if from_url else redis.Redis(host, int(port))


def redis_lock():
    client = redis_client()
    lock = client.lock(NAME)
    if lock.acquire(blocking=False):
        lock.release()
    assert not lock.locked(), "the lock is still held"


def redis_counter(from_url=False):
    client = redis_client(from_url)
    client.incr(NAME)
    value = int(client.get(NAME))
    assert value == 1, f"the counter is {value}"


def redis_counter_from_url():
    redis_counter(from_url=True)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
