// kafkajs: write ADDRESS, by its producer into topics that its admin client creates; read ADDRESS.
// Snappy is a package beside it; the one for zstd does not compile for Node.js 20, the one for lz4 is not tried.
const { Kafka, CompressionTypes, CompressionCodecs, logLevel } = require('kafkajs');
const { bytes, text, grouped, headers } = require('./lines');

if (!process.env.PLAIN_INSTALL) CompressionCodecs[CompressionTypes.Snappy] = require('kafkajs-snappy');

const codecs = { none: CompressionTypes.None, gzip: CompressionTypes.GZIP, snappy: CompressionTypes.Snappy };

async function write(address) {
  const kafka = new Kafka({ brokers: [address], logLevel: logLevel.ERROR, requestTimeout: 60000, connectionTimeout: 60000 });
  const orders = grouped();
  const admin = kafka.admin();
  await admin.connect();
  const topics = new Set([...orders.values()].flat().map((r) => r[0]));
  await admin.createTopics({ topics: [...topics].map((topic) => ({ topic, numPartitions: 2 })), waitForLeaders: true });
  const { topics: described } = await admin.fetchTopicMetadata({ topics: [...topics] });
  for (const t of described) {
    if (t.partitions.length !== 2) throw new Error(`${t.name} has ${t.partitions.length} partitions`);
  }
  await admin.disconnect();
  const producer = kafka.producer();
  await producer.connect();
  for (const [codec, records] of orders) {
    const messages = new Map();
    for (const [topic, partition, timestamp, key, value, ...rest] of records) {
      const named = {};
      for (const [name, v] of headers(rest)) {
        if (v !== null) named[name] = name in named ? [named[name], v].flat() : v; // it fails with a null
      }
      if (!messages.has(topic)) messages.set(topic, []);
      messages.get(topic).push({ partition: Number(partition), timestamp, key: bytes(key), value: bytes(value), headers: named });
    }
    const told = await producer.sendBatch({ compression: codecs[codec], acks: -1, topicMessages: [...messages].map(([topic, list]) => ({ topic, messages: list })) });
    for (const { topicName, partition, baseOffset } of told) {
      const count = messages.get(topicName).filter((m) => m.partition === partition).length;
      for (let i = 0; i < count; i++) console.log(topicName, partition, Number(baseOffset) + i);
    }
  }
  await producer.disconnect();
}

/**
 * Reads as the only member of a group, because kafkajs cannot assign partitions itself.
 * @param {string} address
 * @returns {Promise<void>}
 */
async function read(address) {
  const kafka = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING, requestTimeout: 60000, connectionTimeout: 60000 });
  for (const [group, spans] of grouped()) {
    const consumer = kafka.consumer({ groupId: `kafkajs-${group}`, maxWaitTimeInMs: 200, retry: { retries: 5, restartOnFailure: async () => false } });
    await consumer.connect();
    await consumer.subscribe({ topics: [...new Set(spans.map(([topic]) => topic))], fromBeginning: true });
    let left = spans.reduce((sum, s) => sum + Number(s[3]), 0);
    await new Promise((resolve, reject) => {
      consumer.on(consumer.events.CRASH, ({ payload }) => resolve(console.log(`${group} error ${payload.error.message}`)));
      consumer.run({
        eachMessage: async ({ topic, partition, message: m }) => {
          const names = Object.entries(m.headers || {}).flatMap(([name, values]) => [values].flat().map((v) => ` ${text(Buffer.from(name))}=${text(v)}`));
          console.log(`${topic} ${partition} ${m.offset} ${m.timestamp} ${text(m.key)} ${text(m.value)}${names.join('')}`);
          if (--left === 0) resolve();
        },
      }).catch(reject);
      for (const [topic, partition, offset] of spans) {
        if (Number(offset) >= 0) consumer.seek({ topic, partition: Number(partition), offset });
      }
    });
    await consumer.disconnect();
  }
}

({ write, read })[process.argv[2]](process.argv[3]).catch((err) => {
  console.error(err);
  process.exit(1);
});
