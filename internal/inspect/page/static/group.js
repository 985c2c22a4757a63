// The view of one group.

import { current, go, href } from './address.js';
import { at, since } from './clock.js';
import { copyButton } from './copy.js';
import { byId, fill, h, show } from './dom.js';
import { count, duration, number, sentence } from './format.js';
import { List } from './list.js';
import { migration } from './migration.js';
import {
  cell, commandCell, doneIn, forgetHues, groupLag, groupOwned, groupState, groupTrend, lagTime, lastCommit, loss, member, placement, places,
  rowHead, stateName, status, trouble,
} from './parts.js';
import { renderPicture } from './picture.js';
import { renderPlot } from './plot.js';

/** @typedef {import('./types.js').Partition} Partition */

/** @type {Map<string, (a: Partition, b: Partition) => number>} */
const orders = new Map([
  ['', (a, b) => Number(isTroubled(b)) - Number(isTroubled(a))],
  ['lag', (a, b) => (b.lag ?? -1) - (a.lag ?? -1)],
  ['owner', (a, b) => Number(a.owner > b.owner) - Number(a.owner < b.owner)],
]);

const kinds = new Map([
  ['registry', 'registry group'], ['classic', 'classic group'], ['consumer', 'consumer-protocol group'], ['mixed', 'mixed group'], ['share', 'share group'],
]);
const memberKinds = new Map([
  ['zookeeper', 'ZooKeeper member'], ['muster', 'Muster member'], ['classic', 'Kafka client, classic'], ['consumer', 'Kafka client, consumer protocol'],
]);

const order = /** @type {HTMLSelectElement} */ (byId('order'));
const members = new List('members', memberRow, 20);
const partitions = new List('partitions', partitionRow, 30);
const moves = new List('moves', moveItem, 10);

order.addEventListener('change', () => go(href({ order: order.value })));

/** Sets the controls from the address. */
export function readAddress() {
  order.value = orders.has(current().order) ? current().order : '';
}

/** Empties the view for another group. */
export function clear() {
  for (const list of [members, partitions, moves]) list.clear();
  for (const id of ['group-state', 'group-head', 'migration', 'plot', 'picture']) fill(byId(id));
  fill(byId('group-name'), 'Reading the group…');
  show(byId('group-body'), false);
  forgetHues();
}

/** @param {import('./store.js').Store} store */
export function render(store) {
  const head = store.single('head');
  if (!head) return;
  const g = head.group;
  fill(byId('group-name'), h('span', 'name', head.name));
  fill(byId('group-state'), g !== null && groupState(g));
  fill(byId('group-head'), ...(g ? facts(g, head) : [unknownGroup(head.problem)]));
  fill(byId('migration'), ...migration(g ? store.single('migration') : undefined));
  show(byId('group-body'), g !== null);
  if (!g) return;

  const share = g.kind === 'share';
  fill(byId('owner-head'), share ? 'Members' : 'Owner');
  fill(byId('offset-head'), share ? 'Start' : 'Offset');
  fill(byId('held-head'), share ? 'In flight' : 'Held for');
  const compare = orders.get(order.value) ?? (() => 0);
  members.update(store.list('members').sort(([, a], [, b]) => Number(isNeedy(b)) - Number(isNeedy(a))));
  partitions.update(store.list('partitions').sort(([, a], [, b]) => compare(a, b)));
  moves.update(store.list('moves'));
  renderPicture(store.single('picture'));
  renderPlot(store.single('plot'));
  const note = (/** @type {'members' | 'partitions' | 'moves'} */ name, /** @type {string} */ text) =>
    fill(byId(`no-${name}`), store.list(name).length === 0 && text);
  note('members', g.members === null ? 'The members are unknown.' : 'No consumer is running in this group.');
  note('partitions', 'The group has no partitions and no offsets.');
  note('moves', g.lastMove ? 'Reading the moves…' : 'No move is on record.');
}

/** @param {string} [problem] why it is unknown whether the group exists */
function unknownGroup(problem) {
  return h('p', 'empty', problem ? `${sentence(problem)} ` : 'There is no such group. It will appear here when a consumer joins it or commits an offset. ',
    h('a', { href: href({ group: '', order: '' }) }, 'Show all groups'));
}

/**
 * @param {import('./types.js').Group} g
 * @param {import('./types.js').Head} head
 */
function facts(g, head) {
  const fact = (/** @type {string} */ name, /** @type {import('./dom.js').Child[]} */ ...value) => h('div', '', h('dt', '', name), h('dd', '', ...value));
  return [
    h('p', 'about', [g.at === undefined && kinds.get(g.kind), head.strategy, g.troubles.length > 0 && stateName(g)].filter(Boolean).join(' · '), copyButton(g.command)),
    g.troubles.length > 0 && h('div', 'card', ...g.troubles.map((t) => trouble('This group', t))),
    head.loss !== undefined && h('div', 'card warning', loss('This group', head.loss)),
    g.waitsFor !== undefined && h('p', 'remark', status('warn', `This group is blocked by ${g.waitsFor}. `, h('a', { href: href({ group: '', order: '' }) }, 'See what is wrong'))),
    h('dl', 'facts',
      fact('Members', number(g.members)),
      fact(g.kind === 'share' ? 'Partitions assigned' : 'Partitions owned', groupOwned(g)),
      fact('Lag', groupLag(g)),
      fact('Oldest unread record', lagTime(g, 'at least') || '–'),
      fact('Trend', groupTrend(g) || '–', doneIn(g)),
      fact(g.kind === 'share' ? 'Last acknowledged' : 'Last commit', lastCommit(g)),
      ...(head.records ? [
        fact('In flight', number(head.records.in_flight)),
        fact('Redelivered', number(head.records.redelivered)),
        fact('Dead-lettered', number(head.records.given_up)),
      ] : [])),
    ...head.where.map((text) => h('p', 'remark', sentence(text))),
    ...(head.placements ?? []).map((p) => h('p', 'remark', status('idle', ...placement(p)))),
    ...head.notes.map((text) => h('p', 'remark', status('warn', text))),
  ];
}

/** @param {{stalled?: number | boolean, failing?: number | boolean, overtaken?: boolean}} row of a member or a partition */
function isNeedy(row) {
  return Boolean(row.stalled || row.failing || row.overtaken);
}

/** @param {import('./types.js').Member} m */
function memberRow(m) {
  return h('tr', isNeedy(m) ? 'needy' : '',
    rowHead(member(m.label), m.label !== m.id && h('span', 'detail name', m.id),
      m.at !== undefined && h('span', 'detail', places[m.at]),
      m.kind !== undefined && h('span', 'detail', memberKinds.get(m.kind) ?? m.kind),
      m.client !== undefined && h('span', 'detail name', `client ${m.client}`),
      !!m.reserved && h('span', 'detail', status('idle', 'reserved')),
      !!m.drained && h('span', 'detail', status('idle', m.stopping ? 'stopping' : 'drained')),
      m.failing !== undefined && h('span', 'detail', status('bad', `failing on ${count(m.failing, 'partition')}`)),
      !!m.stalled && h('span', 'detail', status('bad', 'stalled'))),
    cell('host', 'name', m.host ? h('span', 'word', m.host) : '–', m.pid !== undefined && h('span', 'detail', `pid ${m.pid}`),
      m.address !== undefined && h('span', 'detail name', h('span', 'word', m.address))),
    cell('owns', '', m.partitions || 'nothing', m.owns > 8 && h('span', 'quiet', ` (${number(m.owns)})`)),
    cell('lag', m.lag ? 'num strong' : 'num', number(m.lag)),
    cell('age', 'num', since(m.since)),
    commandCell(m.command));
}

/** @param {Partition} p */
function isTroubled(p) {
  return isNeedy(p) || Boolean(p.also || p.slowest || p.overdue || p.problem) || (p.lag ?? 0) < 0;
}

/** @param {Partition} p */
function partitionRow(p) {
  const problem = p.stalled ? status('bad', 'stalled for ', since(p.stalled))
    : p.problem ? status('warn', p.problem)
      : p.waits ? status(p.overdue ? 'warn' : 'idle', `waits for a transaction of ${p.producer}, open for `, since(p.waits))
        : p.unsubscribed ? status('idle', 'no longer read, and not in the lag')
          : p.neverCommitted ? status('idle', p.share ? 'never fetched' : 'never committed')
            : (p.lag ?? 0) < 0 && status('bad', 'past the end of the log');
  return h('tr', isNeedy(p) ? 'needy' : '',
    rowHead(h('span', 'word', `${p.topic}:${p.partition}`)),
    cell('', 'state', ...readers(p),
      p.also !== undefined && h('span', 'detail', status('bad', `also owned by ${p.also}`)),
      p.stores !== undefined && h('span', 'detail', p.stores),
      !!p.failing && h('span', 'detail', status('bad', p.failure ? `failing: ${p.failure}` : 'failing')),
      !!p.overtaken && h('span', 'detail', status('bad', 'the log starts after this offset')),
      !!p.slowest && h('span', 'detail', status('warn', 'falls behind most')),
      problem && h('span', 'detail', problem),
      p.setAside !== undefined && h('span', 'detail', status('idle', p.setAside))),
    cell(p.share ? 'start' : 'offset', 'num', number(p.offset)),
    cell('log end', 'num', number(p.end)),
    cell('lag', p.lag ? 'num strong' : 'num', number(p.lag)),
    cell('lag time', 'num', lagTime(p)),
    p.share ? cell('in flight', 'num', number(p.share.records?.in_flight ?? null)) : cell('held for', 'num', p.owner ? since(p.since) : '–'),
    commandCell(p.command));
}

/**
 * The owner of a partition, or what the members of a share group do with it.
 * @param {Partition} p
 */
function readers({ owner, host, unknown, share }) {
  if (unknown) return [status('warn', 'unknown')];
  if (!share) return [member(owner), host !== undefined && h('span', 'quiet name', ` on ${host}`)];
  const { members, records } = share;
  return [
    count(members, 'member'),
    owner !== '' && h('span', 'detail', member(owner), ' holds the oldest'),
    records !== null && records.redelivered + records.given_up > 0
      && h('span', 'detail', `${number(records.redelivered)} redelivered, ${number(records.given_up)} dead-lettered`),
  ];
}

/** @param {import('./types.js').Move} m */
function moveItem(m) {
  return h('li', '',
    at(m.time),
    h('div', '',
      h('p', 'cause', m.cause),
      ...m.handovers.map(handover),
      m.more > 0 && h('p', '', `And ${count(m.more, 'more handover')}`, m.pause !== null && `; the longest gap was ${duration(m.pause)}`, '.'),
      m.partial && h('p', '', 'The history has only a part of this move.')),
    copyButton(m.command));
}

/** @param {import('./types.js').Handover} o */
function handover({ partitions, from, to, pause }) {
  const name = (/** @type {string} */ label) => h('span', 'name', label);
  const words = from === to ? [' stayed with ', name(to || 'nobody')]
    : !to ? [' left ', name(from), ' and had no owner']
      : !from ? [' to ', name(to)]
        : [' from ', name(from), ' to ', name(to)];
  return h('p', '', partitions, ...words, pause !== null && ', ', pause !== null && h('span', 'gap', `gap of ${duration(pause)}`));
}
