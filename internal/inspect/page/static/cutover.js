// The view of the groups on their way from ZooKeeper through Muster to Kafka.

import { ago, at } from './clock.js';
import { commandLine, copyButton } from './copy.js';
import { byId, fill, h, show } from './dom.js';
import { count, number, sentence } from './format.js';
import { List } from './list.js';
import { cell, commandCell, groupLink, rowHead, status } from './parts.js';

/** @typedef {import('./types.js').Estate} Estate */
/** @typedef {import('./types.js').Place} Place */

/** @type {Record<Place, string>} in the order of the way */
const labels = { zookeeper: 'in ZooKeeper', split: 'split', muster: 'at Muster', kafka: 'at Kafka' };
const places = /** @type {Place[]} */ (Object.keys(labels));
const shownHosts = 3;
const tones = /** @type {const} */ ({ intact: 'good', gap: 'bad', unknown: 'warn' });

const active = new List('active-groups', row, 100);
const idle = new List('idle-groups', row, 0);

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
    ...e.first.map((text) => h('p', '', status('warn', sentence(text)))),
    ...e.unknown.map((text) => h('p', 'note', sentence(text))),
    e.omitted > 0 && h('p', 'note', `Not listed: ${count(e.omitted, 'group')}. The command has all.`));
  const rows = store.list('places');
  const [activeRows, idleRows] = [rows.filter(([, g]) => !g.idle), rows.filter(([, g]) => g.idle)];
  active.update(activeRows);
  idle.update(idleRows);
  show(byId('active-section'), activeRows.length > 0);
  show(byId('idle-section'), idleRows.length > 0);
  fill(byId('idle-note'), e.takeIdle !== '' && h('div', '',
    h('p', 'note', 'An idle group may be a job that runs rarely. Move those in ZooKeeper before it is switched off:'), commandLine(e.takeIdle)));
}

/** @param {Estate} e */
function verdict(e) {
  return h('p', '', e.problem ? status('bad', sentence(e.problem)) : status(e.released ? 'good' : 'idle', sentence(e.verdict)),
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
    rowHead(g.id ? groupLink(g.id, g.name) : h('span', 'name', g.name),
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
