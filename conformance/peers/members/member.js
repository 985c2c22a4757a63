// @ts-check
// A group member on kafkajs. conformance/group_members_test.go describes the arguments and the output.
const { Kafka, PartitionAssigners, logLevel } = require('kafkajs');

const [address, groupId, topic, clientId, assignor, sessionMs] = process.argv.slice(2);

/**
 * kafkajs calls its only assignor "RoundRobinAssigner". It shares a group with other clients only under their name for it.
 * @type {import('kafkajs').PartitionAssigner}
 */
const renamed = (config) => ({ ...PartitionAssigners.roundRobin(config), name: assignor });

/**
 * Only the debug log gives the generation of an assignment.
 * @param {import('kafkajs').LogEntry} entry
 * @returns {void}
 */
function onLog({ level, log }) {
  if (log.message === 'Received assignment') console.log(`assigned ${log.generationId}`);
  if (level <= logLevel.INFO) console.error(JSON.stringify(log));
}

/** @returns {Promise<void>} */
async function main() {
  const kafka = new Kafka({ brokers: address.split(','), clientId, logLevel: logLevel.DEBUG, logCreator: () => onLog });
  const consumer = kafka.consumer({
    groupId,
    partitionAssigners: [renamed],
    sessionTimeout: Number(sessionMs),
    heartbeatInterval: 500,
    maxWaitTimeInMs: 200,
  });
  consumer.on(consumer.events.COMMIT_OFFSETS, ({ payload }) => {
    for (const p of payload.topics.flatMap((t) => t.partitions)) console.log(`committed ${p.partition} ${p.offset}`);
  });
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    if (!payload.restart) process.exit(1);
  });
  process.once('SIGTERM', () => consumer.disconnect().then(() => process.exit(0)));
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  await consumer.run({
    eachMessage: async ({ partition, message }) => console.log(`read ${partition} ${message.offset} ${message.value}`),
  });
}

main();
