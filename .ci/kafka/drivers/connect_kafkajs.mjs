// The connection settings of the drivers for kafkajs.

import { readFileSync } from "node:fs";
import kafkajs from "kafkajs";

const { KAFKA_BROKERS = "", KAFKA_CA = "", KAFKA_TOKEN = "" } = process.env;
export const kafka = new kafkajs.Kafka({
  brokers: KAFKA_BROKERS.split(","),
  ssl: { ca: readFileSync(KAFKA_CA) },
  sasl: { mechanism: "plain", username: "token", password: KAFKA_TOKEN },
  logCreator: () => (entry) => console.error(JSON.stringify(entry.log)),
});
