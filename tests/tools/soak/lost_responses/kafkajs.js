// Ordinary tests of KafkaJS, which pass without faults. The argument names the test to run.
const assert = require("node:assert");
const { Kafka, Partitioners, logLevel } = require("kafkajs");

const topic = process.env.RESOURCE ?? "orders";
const kafka = new Kafka({ brokers: process.env.KAFKA_BOOTSTRAP_SERVERS.split(","), logLevel: logLevel.NOTHING });
const orders = ["a", "b", "c"];

async function stored() {
  const admin = kafka.admin();
  const [{ high }] = await admin.fetchTopicOffsets(topic);
  await admin.disconnect();
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 10 });
  await consumer.subscribe({ topic, fromBeginning: true });
  const values = [];
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => values.push(String(message.value)) >= high && resolve();
    consumer.run({ autoCommit: false, eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  return values;
}

async function placeOrders(options, overlapping) {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, ...options });
  await producer.connect();
  const send = (value) => producer.send({ topic, messages: [{ value }] });
  if (overlapping) await Promise.all(orders.map(send));
  else for (const order of orders) await send(order);
  await producer.disconnect();
  const values = await stored();
  const distinct = new Set(values).size;
  const [lost, doubled] = [orders.length - distinct, values.length - distinct];
  // Overlapping sends have no order.
  if (overlapping) assert.ok(!lost && !doubled, `${lost} record is lost, and ${doubled} is doubled`);
  else assert.deepStrictEqual(values, orders, `the topic has ${values.join(" ")}`);
}

const tests = {
  producer: () => placeOrders({}, false),
  idempotent: () => placeOrders({ idempotent: true }, false),
  overlapping: () => placeOrders({ idempotent: true }, true),
};

tests[process.argv[2]]();
