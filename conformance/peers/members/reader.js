// @ts-check
// Reads partition 0 of topics from the start with kafka-node: `reader.js ADDRESS`. conformance/outsiders_test.go
// describes the lines of the input and the output.
const { Buffer } = require('node:buffer');
const { createHash } = require('node:crypto');
const { readFileSync } = require('node:fs');
const { Consumer, KafkaClient } = require('kafka-node');

/**
 * @param {string | Buffer | null | undefined} data
 * @returns {string}
 */
function text(data) {
  if (data === null || data === undefined) return '-';
  const bytes = Buffer.from(data);
  return bytes.length <= 64 ? `x${bytes.toString('hex')}` : `md5:${createHash('md5').update(bytes).digest('hex')}`;
}

const spans = readFileSync(0, 'utf8').trim().split('\n').map((line) => line.split(' '));
let left = spans.reduce((sum, span) => sum + Number(span[4]), 0);
const consumer = new Consumer(
  new KafkaClient({ kafkaHost: process.argv[2] }),
  spans.map(([, topic]) => ({ topic, partition: 0, offset: 0 })),
  { autoCommit: false, fromOffset: true },
);

consumer.on('message', ({ topic, offset, key, value }) => {
  const line = `${topic} 0 ${offset} ? ${text(key)} ${text(value)}\n`;
  const isLast = --left === 0;
  process.stdout.write(line, () => isLast && process.exit(0));
});
consumer.on('error', (error) => {
  console.error(error);
  process.exit(1);
});
