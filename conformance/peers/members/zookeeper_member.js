// @ts-check
// A group member on kafka-node's HighLevelConsumer. conformance/zookeeper_libraries_test.go describes the arguments
// and the output.
const { Client, HighLevelConsumer } = require('kafka-node');

const [zookeeper, groupId, topic, sessionMs] = process.argv.slice(2);

/**
 * The library's type declarations lack these.
 * @typedef {{ id: string, topicPayloads: { partition: string }[] }} Membership
 */

const client = new Client(zookeeper, 'kafka-node', { sessionTimeout: Number(sessionMs) });
const consumer = /** @type {HighLevelConsumer & Membership} */ (
  new HighLevelConsumer(client, [{ topic }], { groupId, autoCommitIntervalMs: 200, rebalanceRetry: { retries: 60 } })
);

consumer.on('rebalanced', () => console.log('owns', consumer.id, ...consumer.topicPayloads.map((p) => p.partition)));
consumer.on('message', ({ partition, offset, value }) => console.log(`read ${partition} ${offset} ${value}`));
consumer.on('error', (error) => {
  console.error(error);
  process.exit(1);
});
process.once('SIGTERM', () => consumer.close(true, () => process.exit(0)));
