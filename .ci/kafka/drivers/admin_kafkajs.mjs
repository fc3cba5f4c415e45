// The driver for kafkajs's admin client. `checks/admin_clients.py` describes the requests.

import { createInterface } from "node:readline";
import kafkajs from "kafkajs";
import { kafka } from "./connect_kafkajs.mjs";

const TOPIC_ALREADY_EXISTS = 36;
const admin = kafka.admin();

/** @type {Record<string, (...words: string[]) => Promise<unknown[] | void>>} */
const requests = {
  brokers: async () => (await admin.describeCluster()).brokers.map((it) => it.port),
  create: async (topic, partitions, name, value) => {
    const topics = [{ topic, numPartitions: Number(partitions), replicationFactor: 3, configEntries: [{ name, value }] }];
    return (await admin.createTopics({ topics, timeout: 30000 })) ? [] : [`error=${TOPIC_ALREADY_EXISTS}`];
  },
  topics: () => admin.listTopics(),
  replicas: async (topic) => {
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
    return topics[0].partitions.map((it) => it.replicas.length);
  },
  setting: async (name, key) => {
    const resources = [{ type: kafkajs.ConfigResourceTypes.TOPIC, name, configNames: [key] }];
    const described = await admin.describeConfigs({ resources, includeSynonyms: false });
    return described.resources[0].configEntries.map((it) => it.configValue);
  },
  alter: async (topic, name, value) => {
    const resources = [{ type: kafkajs.ConfigResourceTypes.TOPIC, name: topic, configEntries: [{ name, value }] }];
    await admin.alterConfigs({ resources, validateOnly: false });
  },
  trim: async (topic, offset) => {
    // `deleteTopicRecords` looks for the leader only in the cached metadata.
    await admin.fetchTopicOffsets(topic);
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset }] });
    return (await admin.fetchTopicOffsets(topic)).filter((it) => it.partition === 0).map((it) => it.low);
  },
  delete: (topic) => admin.deleteTopics({ topics: [topic], timeout: 30000 }),
  groups: async () => (await admin.listGroups()).groups.map((it) => it.groupId),
  group: async (group) => {
    const [{ state, members }] = (await admin.describeGroups([group])).groups;
    const assigned = members.flatMap(({ clientId, memberAssignment }) => {
      const topics = Object.entries(kafkajs.AssignerProtocol.MemberAssignment.decode(memberAssignment)?.assignment ?? {});
      return topics.flatMap(([topic, partitions]) => partitions.map((it) => `${clientId}:${topic}:${it}`));
    });
    return [state.toUpperCase(), ...assigned];
  },
  offsets: async (groupId) => {
    const topics = await admin.fetchOffsets({ groupId });
    return topics.flatMap(({ topic, partitions }) => partitions.map((it) => `${topic}:${it.partition}:${it.offset}`));
  },
  reset: (groupId, topic, offset) => admin.setOffsets({ groupId, topic, partitions: [{ partition: 0, offset }] }),
  drop: async (group) => void (await admin.deleteGroups([group])),
};

/** @type {(error: any) => number | undefined} */
const codeOf = (error) =>
  error && (error.code ?? codeOf(error.errors?.[0] ?? (error.groups ?? error.partitions)?.[0].error ?? error.cause));

await admin.connect();
for await (const line of createInterface(process.stdin)) {
  const [request, ...words] = line.split(" ");
  try {
    console.log(((await requests[request](...words)) ?? []).join(" "));
  } catch (error) {
    console.error(String(error));
    console.log(`error=${codeOf(error)}`);
  }
}
await admin.disconnect();
