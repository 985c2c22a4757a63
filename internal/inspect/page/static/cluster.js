// The view of the status, the daemons, the members of etcd and the topics.

import { since } from './clock.js';
import { copyButton } from './copy.js';
import { byId, fill, h } from './dom.js';
import { count, number, sentence } from './format.js';
import { List } from './list.js';
import { summary } from './overview.js';
import { cell, commandCell, rowHead, status } from './parts.js';
import { renderVerdict } from './verdict.js';

const daemons = new List('daemons', daemonRow);
const etcdMembers = new List('etcd-members', etcdRow);
const topics = new List('topics', topicRow, 100);

/**
 * @param {import('./store.js').Store} store
 * @param {import('./types.js').Frame} frame
 */
export function render(store, frame) {
  const inventory = store.single('inventory');
  const etcd = store.single('etcd');
  if (!inventory || !etcd) return;
  const [daemonRows, topicRows] = [store.list('daemons'), store.list('topics')];
  const all = daemonRows.map(([, d]) => d);
  const read = inventory.at > 0 && !inventory.problem;
  renderVerdict(store, frame);
  fill(byId('cluster-summary'), frame.causes?.[0].kind === 'no_quorum' ? summary(frame)
    : read ? census(all, topicRows.length) : inventory.problem ? 'The cluster cannot be read' : 'Reading the cluster…');
  fill(byId('cluster-kafka'), inventory.kafka !== undefined && kafkaNote(inventory.kafka, all));
  fill(byId('cluster-problem'), inventory.problem);
  daemons.update(daemonRows);
  etcdMembers.update(store.list('etcd-members'));
  fill(byId('etcd-note'), sentence(etcd.problem) || (store.list('etcd-members').length === 0 && 'Asking them…'), copyButton(etcd.command));
  topics.update(topicRows);
  fill(byId('no-topics'), topicRows.length === 0 && (read ? 'No topics yet. Create one with: muster topics create NAME' : 'The topics are unknown.'));
}

/**
 * "3 daemons (1 down), 2 topics"
 * @param {import('./types.js').Daemon[]} all
 * @param {number} topicCount
 */
function census(all, topicCount) {
  const away = ['down', 'silent'].flatMap((state) => {
    const n = all.filter((d) => d.state === state).length;
    return n > 0 ? [`${n} ${state}`] : [];
  }).join(', ');
  return `${count(all.length, 'daemon')}${away && ` (${away})`}, ${count(topicCount, 'topic')}`;
}

/**
 * @param {string} id of the Kafka cluster
 * @param {import('./types.js').Daemon[]} all
 */
function kafkaNote(id, all) {
  const answering = all.filter((d) => d.state === 'up');
  const cut = answering.filter((d) => d.noKafka).length;
  const state = answering.length === 0 ? status('idle', 'It is unknown whether the daemons reach Kafka.')
    : cut === 0 ? status('good', 'The daemons reach Kafka.') : status('bad', cut === answering.length ? 'No daemon reaches Kafka.' : `Kafka does not answer ${count(cut, 'daemon')}.`);
  return h('span', '', state, h('span', 'quiet', ' The records are in the Kafka cluster ', h('span', 'name', id), '.'));
}

/** @param {import('./types.js').Daemon} d */
function daemonRow(d) {
  const why = d.trouble || d.noKafka;
  const state = d.state === 'unasked' ? status('idle', 'unknown')
    : d.state !== 'up' ? status('bad', d.state) : d.noKafka ? status('bad', 'cannot reach Kafka') : status('good', 'answers');
  return h('tr', why || d.state === 'down' ? 'needy' : '',
    rowHead(`daemon ${d.id}`),
    cell('', 'state', state, !!why && h('span', 'detail', why)),
    cell('', 'name', d.address || '–'),
    cell('partitions led', 'num', number(d.leads)),
    cell('age', 'num', since(d.since)),
    commandCell(d.command));
}

/** @param {import('./types.js').EtcdMember} m */
function etcdRow(m) {
  return h('tr', '',
    rowHead(h('span', 'name', m.name)),
    cell('', m.role === 'leader' ? 'strong' : '', m.role),
    cell('', 'name', m.peer),
    cell('answers', 'state', status(m.answers === 'yes' ? 'good' : 'warn', m.answers)));
}

/** @param {import('./types.js').Topic} t */
function topicRow(t) {
  return h('tr', '',
    rowHead(t.name),
    t.noLog ? cell('', 'quiet', 'no log') : t.kafka ? cell('', '', 'in Kafka') : cell('on daemons', '', t.daemons.join(', ') || '–'),
    cell('partitions', 'num', number(t.partitions)),
    cell('groups', 'num', number(t.groups)),
    cell('largest lag', t.lag ? 'num strong' : 'num', number(t.lag)),
    commandCell(t.command));
}
