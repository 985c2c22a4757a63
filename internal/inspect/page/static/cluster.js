// The view of daemons, topics and the doctor's findings.

import { at, since } from './clock.js';
import { commandLine, copyButton } from './copy.js';
import { byId, fill, h } from './dom.js';
import { count, number, sentence } from './format.js';
import { List } from './list.js';
import { summary } from './overview.js';
import { cell, commandCell, groupLink, rowHead, status } from './parts.js';

const findings = new List('findings', findingCard);
const daemons = new List('daemons', daemonRow);
const topics = new List('topics', topicRow, 100);

/**
 * @param {import('./store.js').Store} store
 * @param {import('./types.js').Frame} frame
 */
export function render(store, frame) {
  const doctor = store.single('doctor');
  const inventory = store.single('inventory');
  findings.update(store.list('findings'));
  if (doctor) fill(byId('doctor'), verdict(doctor, store.list('findings').map(([, f]) => f)));
  const noQuorum = frame.causes?.[0].kind === 'no_quorum';
  if (noQuorum) fill(byId('cluster-summary'), summary(frame));
  if (!inventory || noQuorum) return;
  const [daemonRows, topicRows] = [store.list('daemons'), store.list('topics')];
  const down = daemonRows.filter(([, d]) => d.down).length;
  const silent = daemonRows.filter(([, d]) => d.trouble).length - down;
  const away = [down > 0 && `${down} down`, silent > 0 && `${silent} silent`].filter(Boolean).join(', ');
  fill(byId('cluster-summary'), inventory.problem ? 'The cluster cannot be read'
    : `${count(daemonRows.length, 'daemon')}${away && ` (${away})`}, ${count(topicRows.length, 'topic')}`);
  fill(byId('cluster-kafka'), inventory.kafka !== undefined && kafkaNote(inventory.kafka, daemonRows.map(([, d]) => d)));
  fill(byId('cluster-problem'), inventory.problem);
  daemons.update(daemonRows);
  topics.update(topicRows);
  fill(byId('no-topics'), topicRows.length === 0 && !inventory.problem && 'No topics yet. Create one with: muster topics create NAME');
}

/**
 * @param {string} id of the Kafka cluster
 * @param {import('./types.js').Daemon[]} all
 */
function kafkaNote(id, all) {
  const answering = all.filter((d) => !d.trouble);
  const cut = answering.filter((d) => d.noKafka).length;
  const state = cut === 0 ? status('good', 'The daemons reach Kafka.')
    : status('bad', cut === answering.length ? 'No daemon reaches Kafka.' : `Kafka does not answer ${count(cut, 'daemon')}.`);
  return h('span', '', state, h('span', 'quiet', ' The records are in the Kafka cluster ', h('span', 'name', id), '.'));
}

/**
 * @param {import('./types.js').Examination} e
 * @param {import('./types.js').Finding[]} shown the gravest first
 */
function verdict(e, shown) {
  if (!e.at) {
    return h('p', '', status('idle', 'Examining the registry…'), h('span', 'quiet', ' If something looks wrong, the doctor looks again, which takes up to a minute.'));
  }
  const result = e.problem ? status('bad', `The examination failed: ${e.problem}.`)
    : e.healthy ? status('good', e.findings ? `Nothing is wrong; ${count(e.findings, 'notice')}.` : 'Nothing is wrong.')
      : status(shown[0]?.severity === 'error' ? 'bad' : 'warn', `${count(e.findings, 'finding')}.`);
  return h('p', '', result,
    h('span', 'quiet', e.problem ? ' Tried at ' : ` Examined ${count(e.keys, 'key')} at `, at(e.at), '.',
      e.unsettled > 0 && ` ${number(e.unsettled)} could not be judged while things were changing.`,
      e.findings > shown.length && ` The first ${shown.length} are shown.`,
      e.busy && ' Examining again…'),
    copyButton(e.command));
}

/** @param {import('./types.js').Finding} f */
function findingCard(f) {
  const tone = f.severity === 'error' ? 'bad' : f.severity === 'warning' ? 'warn' : 'idle';
  return h('li', `card ${f.severity}`, h('div', 'trouble',
    h('p', 'what', status(tone, `${f.severity}: `, f.groupId !== '' && groupLink(f.groupId, f.group), f.groupId !== '' && ': ', f.what || f.code)),
    h('p', 'when', f.code),
    h('div', 'why',
      h('p', '', sentence(f.means), f.path !== '/' && h('span', 'quiet name', ` ${f.path}`)),
      h('p', '', h('strong', '', 'What to do: '), `${f.do}.`)),
    commandLine(f.command)));
}

/** @param {import('./types.js').Daemon} d */
function daemonRow(d) {
  const why = d.trouble || d.noKafka;
  return h('tr', why ? 'needy' : '',
    rowHead(`daemon ${d.id}`),
    cell('', 'state', why ? status('bad', d.down ? 'down' : d.trouble ? 'silent' : 'cannot reach Kafka') : status('good', 'answers'), !!why && !d.down && h('span', 'detail', why)),
    cell('', 'name', d.address || '–'),
    cell('partitions led', 'num', number(d.leads)),
    cell('age', 'num', d.down ? '–' : since(d.since)),
    commandCell(d.command));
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
