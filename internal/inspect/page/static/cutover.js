// The view of the groups on their way from ZooKeeper through Muster to Kafka.

import { ago, at } from './clock.js';
import { commandLine, copyButton } from './copy.js';
import { byId, fill, h, show } from './dom.js';
import { count, number, sentence } from './format.js';
import { List } from './list.js';
import { cell, commandCell, groupLink, places as labels, rowHead, status } from './parts.js';

/** @typedef {import('./types.js').Estate} Estate */
/** @typedef {import('./types.js').Place} Place */

const places = /** @type {Place[]} */ (Object.keys(labels));
const shownHosts = 3;
const tones = /** @type {const} */ ({ intact: 'good', gap: 'bad', unknown: 'warn' });

const active = new List('active-groups', row, 100);
const idle = new List('idle-groups', row, 0);
const spouts = new List('spouts', spoutRow, 100);

/** @param {import('./store.js').Store} store */
export function render(store) {
  const e = store.single('estate');
  if (!e) return;
  const total = places.reduce((sum, place) => sum + e.totals[place].groups, 0);
  const left = e.totals.muster.groups + e.totals.kafka.groups;
  fill(byId('cutover-summary'), e.problem ? 'The groups cannot be surveyed' : `${number(left)} of ${count(total, 'group')} ${left === 1 ? 'is' : 'are'} at Muster or Kafka`);
  fill(byId('cutover-verdict'), verdict(e));
  show(byId('estate'), total > 0);
  drawBar(e);
  fill(byId('cutover-notes'),
    ...e.remarks.map((r) => (r.grave ? h('p', '', status('warn', sentence(r.text))) : h('p', 'note', sentence(r.text)))),
    e.omitted > 0 && h('p', 'note', `Not listed: ${count(e.omitted, 'group')}. The command has all.`));
  const rows = store.list('places');
  const [activeRows, idleRows] = [rows.filter(([, g]) => !g.idle), rows.filter(([, g]) => g.idle)];
  active.update(activeRows);
  idle.update(idleRows);
  show(byId('active-section'), activeRows.length > 0);
  show(byId('idle-section'), idleRows.length > 0);
  fill(byId('idle-note'), commandLine(e.takeIdle));
  spouts.update(store.list('spouts'));
  show(byId('spouts-section'), store.list('spouts').length > 0);
}

/** @param {Estate} e */
function verdict(e) {
  const warned = e.released && e.remarks.some((r) => r.grave);
  const words = warned ? `${sentence(e.verdict)} Read the warnings below first.` : sentence(e.verdict);
  return h('p', '', e.problem ? status('bad', sentence(e.problem)) : status(warned ? 'warn' : e.released ? 'good' : 'idle', words),
    h('span', 'quiet', ' Surveyed at ', at(e.at), '.'), copyButton(e.command));
}

/** @param {Estate} e */
function drawBar(e) {
  const bar = byId('estate-bar');
  fill(bar, ...places.map((place) => h('span', { class: `at-${place}`, hidden: e.totals[place].groups === 0 && '' })));
  // The page's policy forbids the attribute "style".
  places.forEach((place, i) => /** @type {HTMLElement} */ (bar.children[i]).style.setProperty('flex-grow', String(e.totals[place].groups)));
  fill(byId('estate-legend'), ...places.map((place) => {
    const { groups, idle, blocked } = e.totals[place];
    const details = [idle > 0 && `${number(idle)} idle`, blocked > 0 && `${number(blocked)} blocked`].filter(Boolean).join(', ');
    return h('li', `place at-${place}`, h('strong', '', number(groups)), ` ${labels[place]}`, details !== '' && h('span', 'quiet', ` (${details})`));
  }));
}

/** @param {import('./types.js').Placed} g */
function row(g) {
  return h('tr', g.blockedBy.length > 0 && !g.idle ? 'needy' : '',
    rowHead(groupLink(g.id, g.name),
      h('span', 'detail', [g.clients.join(', '), g.phase && `phase ${g.phase}`].filter(Boolean).join('; '))),
    cell('', '', h('span', `place at-${g.at}`, labels[g.at])),
    side('ZooKeeper', g.sides[0]), side('Muster', g.sides[1]), side('Kafka', g.sides[2]),
    cell('last commit', '', g.lastCommit ? ago(g.lastCommit) : '–'),
    cell('lag', 'num', number(g.lag)),
    cell('next', 'next', g.next.startsWith('muster ') ? commandLine(g.next) : g.next || '–',
      ...g.blockedBy.map((o) => h('span', 'detail', status('bad', o.kind), `: ${o.what}; ${o.do}.`)),
      ...g.moves.map((m) => h('span', 'detail', status(tones[m.result], sentence(m.summary)), ' ', m.at > 0 && ago(m.at)))),
    commandCell(g.command));
}

/** @param {import('./types.js').Spout} s */
function spoutRow(s) {
  return h('tr', '',
    rowHead(h('span', 'name', s.path)),
    cell('', '', h('span', `place at-${s.at}`, labels[s.at])),
    cell('topology', 'name', s.topology),
    cell('topics', 'name', s.topics),
    cell('partitions', 'num', number(s.partitions)),
    cell('last commit', '', s.lastCommit ? ago(s.lastCommit) : '–'),
    cell('next', 'next', s.next || '–'));
}

/**
 * @param {string} label
 * @param {import('./types.js').Side} s
 */
function side(label, s) {
  if (!s.members) return cell(label, s.unregistered ? '' : 'quiet', s.unregistered ? 'unregistered' : s.members === null ? 'unknown' : '–');
  const more = s.hosts.length - shownHosts;
  return cell(label, '', count(s.members, 'member'),
    h('span', { class: 'detail name', title: s.hosts.join(', ') }, s.hosts.slice(0, shownHosts).join(', '), more > 0 && ` and ${more} more`));
}
