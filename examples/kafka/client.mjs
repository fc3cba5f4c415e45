// Produces one record, and then consumes in a group until it is interrupted. Needs kafkajs.
import { readFileSync } from "node:fs";
import { Kafka, Partitioners } from "kafkajs";

const { KAFKA_BROKERS = "", KAFKA_CA = "", KAFKA_TOKEN = "" } = process.env;
const kafka = new Kafka({
  brokers: KAFKA_BROKERS.split(","),
  ssl: { ca: readFileSync(KAFKA_CA) },
  sasl: { mechanism: "plain", username: "token", password: KAFKA_TOKEN },
});

const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
await producer.connect();
await producer.send({ topic: "orders", messages: [{ key: "order-1", value: "paid" }] });
await producer.disconnect();

const consumer = kafka.consumer({ groupId: "billing" });
process.once("SIGINT", () => consumer.disconnect());
await consumer.connect();
await consumer.subscribe({ topic: "orders", fromBeginning: true });
await consumer.run({ eachMessage: async ({ message }) => console.log(`${message.offset} ${message.value}`) });
