// Runs the commands of test_old_clients.py with KafkaJS, whose only built-in codec is gzip.
const readline = require("node:readline");
const { CompressionTypes, ConfigResourceTypes, Kafka, logLevel, Partitioners } = require("kafkajs");

let kafka;

async function using(client, work) {
  try {
    await client.connect();
    return await work(client);
  } finally {
    await client.disconnect();
  }
}

const withAdmin = (work) => using(kafka.admin(), work);
const withProducer = (options, work) =>
  using(kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, ...options }), work);
const messages = (values) => values.map((value) => ({ value, partition: 0 }));

const commands = {
  async connect(address, mechanism, username, password) {
    kafka = new Kafka({
      brokers: [address],
      sasl: mechanism && { mechanism: mechanism.toLowerCase(), username, password },
      connectionTimeout: 60000,
      authenticationTimeout: 60000,
      retry: { initialRetryTime: 50, retries: 12 },
      logLevel: logLevel.WARN,
      logCreator: () => (entry) => console.error(entry.log),
    });
  },
  async produce(topic, mode, ...values) {
    const compression = mode === "gzip" ? CompressionTypes.GZIP : CompressionTypes.None;
    await withProducer({ idempotent: mode === "idempotent" }, (producer) =>
      producer.send({ topic, compression, messages: messages(values) }),
    );
  },
  async transact(topic, consumerGroupId) {
    await withProducer({ transactionalId: topic, idempotent: true, maxInFlightRequests: 1 }, async (producer) => {
      for (const [value, offset] of [["committed", "1"], ["aborted", "2"]]) {
        const transaction = await producer.transaction();
        await transaction.send({ topic, messages: messages([value]) });
        await transaction.sendOffsets({ consumerGroupId, topics: [{ topic, partitions: [{ partition: 0, offset }] }] });
        await (value === "committed" ? transaction.commit() : transaction.abort());
      }
    });
  },
  consume: (topic, groupId, count) =>
    using(kafka.consumer({ groupId, maxWaitTimeInMs: 100 }), async (consumer) => {
      const values = [];
      await consumer.subscribe({ topic, fromBeginning: true });
      const last = await new Promise((resolve, reject) => {
        const eachMessage = async ({ message }) => {
          if (values.push(message.value.toString()) === Number(count)) resolve(message);
        };
        consumer.run({ autoCommit: false, eachMessage }).catch(reject);
      });
      await consumer.commitOffsets([{ topic, partition: 0, offset: String(Number(last.offset) + 1) }]);
      return values;
    }),
  async "create-topic"(topic) {
    await withAdmin((admin) =>
      admin.createTopics({ topics: [{ topic, numPartitions: 1 }], timeout: 60000, waitForLeaders: false }),
    );
  },
  async "add-partition"(topic) {
    await withAdmin((admin) => admin.createPartitions({ topicPartitions: [{ topic, count: 2 }], timeout: 60000 }));
  },
  async "set-retention"(name, value) {
    const resource = { type: ConfigResourceTypes.TOPIC, name, configEntries: [{ name: "retention.ms", value }] };
    await withAdmin((admin) => admin.alterConfigs({ resources: [resource] }));
  },
  async "get-retention"(name) {
    const resource = { type: ConfigResourceTypes.TOPIC, name, configNames: ["retention.ms"] };
    const { resources } = await withAdmin((admin) => admin.describeConfigs({ resources: [resource] }));
    return resources[0].configEntries.map((entry) => entry.configValue);
  },
  "list-topics": () => withAdmin((admin) => admin.listTopics()),
  async "delete-topic"(topic) {
    await withAdmin((admin) => admin.deleteTopics({ topics: [topic], timeout: 60000 }));
  },
  async "list-groups"() {
    return (await withAdmin((admin) => admin.listGroups())).groups.map((group) => group.groupId);
  },
  async "describe-group"(name) {
    return (await withAdmin((admin) => admin.describeGroups([name]))).groups.map((group) => group.state);
  },
  async "get-offset"(groupId, topic) {
    const [{ partitions }] = await withAdmin((admin) => admin.fetchOffsets({ groupId, topics: [topic] }));
    return partitions.map((partition) => partition.offset);
  },
  async "delete-group"(name) {
    await withAdmin((admin) => admin.deleteGroups([name]));
  },
};

(async () => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [command, ...words] = line.split(" ");
    try {
      console.log("ok", ...((await commands[command](...words)) ?? []));
    } catch (error) {
      console.log("error", JSON.stringify(String(error)));
    }
  }
})();
