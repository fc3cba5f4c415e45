// The driver for kafkajs. `checks/clients.py` describes the commands.

import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import kafkajs from "kafkajs";
import { kafka } from "./connect_kafkajs.mjs";

const [command, names, ...rest] = process.argv.slice(2);
const topics = names.split(",");
const settings = Object.fromEntries(rest.map((setting) => setting.split("=")));
const createPartitioner = kafkajs.Partitioners.DefaultPartitioner;

if (command === "produce") {
  const lines = (await text(process.stdin)).trim().split("\n");
  const messages = lines.map((line) => line.split(" ")).map(([key, value]) => ({ key, value }));
  const { GZIP, None } = kafkajs.CompressionTypes;
  const compression = settings["compression.type"] === "gzip" ? GZIP : None;
  const producer = kafka.producer({ idempotent: true, createPartitioner });
  await producer.connect();
  await producer.sendBatch({ compression, topicMessages: topics.map((topic) => ({ topic, messages })) });
  await producer.disconnect();
} else if (command === "pace") {
  const producer = kafka.producer({ createPartitioner });
  await producer.connect();
  const send = () => producer.send({ topic: topics[0], messages: [{ value: "x".repeat(100) }] });
  await send();
  const began = performance.now();
  const sent = [];
  for (let number = 0; number < Number(settings.records); number++) {
    const due = began + (1000 * number) / Number(settings.rate);
    if (due > performance.now()) await sleep(due - performance.now());
    sent.push(send().then(() => console.log((performance.now() - due) / 1000)));
  }
  await Promise.all(sent);
  await producer.disconnect();
} else if (command === "consume") {
  // `disconnect` waits for the fetch in flight, which takes 5 s by default.
  const consumer = kafka.consumer({ groupId: settings["group.id"], maxWaitTimeInMs: 500 });
  process.once("SIGTERM", () => consumer.disconnect());
  await consumer.connect();
  await consumer.subscribe({ topics, fromBeginning: true });
  await consumer.run({
    eachMessage: async ({ topic, partition, message: { offset, key, value } }) =>
      console.log(`${topic} ${partition} ${offset} ${key} ${value}`),
  });
} else if (command === "transact") {
  const producer = kafka.producer({ transactionalId: "payments", idempotent: true, createPartitioner });
  await producer.connect();
  await producer.transaction();
  await producer.disconnect();
} else {
  const admin = kafka.admin();
  await admin.connect();
  if (command === "delete") {
    await admin.deleteTopics({ topics });
  } else {
    const topic = { topic: topics[0], numPartitions: Number(settings.partitions), replicationFactor: 3 };
    if (!(await admin.createTopics({ topics: [topic] }))) throw new Error("the topic exists already");
  }
  await admin.disconnect();
}
