const { Kafka, logLevel } = require("kafkajs");

async function main() {
  const producer = new Kafka({ brokers: [`127.0.0.1:${process.argv[2]}`], logLevel: logLevel.NOTHING }).producer();
  await producer.connect();
  await producer.send({ topic: "orders", messages: [{ value: "mark_send" }] });
  await producer.sendBatch({ topicMessages: [{ topic: "orders", messages: [{ value: "mark_batch" }] }] });
  await producer.disconnect();
}

main();
