// @ts-check
// A copier on kafkajs. conformance/login_copiers_test.go describes the arguments.
const { readFileSync } = require('node:fs');
const { Kafka, logLevel } = require('kafkajs');

const [groupId, from, to, count, ...rest] = process.argv.slice(2);
const settings = Object.fromEntries(rest.map((setting) => setting.split(/=(.*)/)));

/**
 * @param {Error} error
 * @returns {never}
 */
function fail(error) {
  console.error(`${error.name}: ${error.message}`);
  process.exit(1);
}

/** @returns {Promise<void>} */
async function main() {
  const kafka = new Kafka({
    brokers: [settings['bootstrap.servers']],
    ssl: { ca: readFileSync(settings['ssl.ca.location']) },
    sasl: { mechanism: settings['sasl.mechanism'], username: settings['sasl.username'], password: settings['sasl.password'] },
    connectionTimeout: 30000,
    reauthenticationThreshold: 2000, // the default is as long as the test's sessions
    logLevel: logLevel.WARN,
  });
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 200 });
  const producer = kafka.producer();
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    if (!payload.restart) fail(payload.error);
  });
  consumer.on(consumer.events.COMMIT_OFFSETS, ({ payload }) => {
    if (payload.topics[0].partitions[0].offset === count) consumer.disconnect().then(() => process.exit(0), fail);
  });
  await consumer.connect();
  await producer.connect();
  await consumer.subscribe({ topics: [from], fromBeginning: true });
  await consumer.run({
    eachBatch: async ({ batch }) => {
      await producer.send({ topic: to, messages: batch.messages.map(({ value }) => ({ value })) }).catch(fail);
    },
  });
}

main().catch(fail);
