// The view of all groups.

import { current, go, href } from './address.js';
import { renderChanges } from './changes.js';
import { ago } from './clock.js';
import { byId, fill, h, show } from './dom.js';
import { matcher } from './filter.js';
import { count, number, sentence } from './format.js';
import { List } from './list.js';
import {
  cell, commandCell, doneIn, groupLag, groupLink, groupOwned, groupState, groupTrend, lagTime, lastCommit, loss, placement, risk, rowHead, stateName,
  status, subject, trouble,
} from './parts.js';

/** @typedef {import('./types.js').Group} Group */

/** More cards than this would push the list out of sight. */
const maxCards = 5;

const collator = new Intl.Collator('en', { numeric: true });

/** @type {Map<string, (a: Group, b: Group) => number>} the daemon's own order is worst first */
const orders = new Map([
  ['name', (a, b) => collator.compare(a.name, b.name)],
  ['lag', (a, b) => (b.lag ?? -1) - (a.lag ?? -1)],
  ['commit', (a, b) => a.lastCommit - b.lastCommit],
  ['move', (a, b) => b.lastMove - a.lastMove],
]);

const filter = /** @type {HTMLInputElement} */ (byId('filter'));
const sort = /** @type {HTMLSelectElement} */ (byId('sort'));
const sortButtons = document.querySelectorAll('[data-sort]');
const cards = new List('needy', card);
const losses = new List('losses', lossCard, maxCards);
const placements = new List('placements', placementItem, maxCards);
const table = new List('groups', row);

// Drawing hundreds of rows costs more than all the rest, so the table ends a little below the
// window, and grows as that scrolls. Rows above the window are not updated.
// Filter and order apply to all groups.
const minRowHeight = 31;
const spareRows = 10;
/** @type {[string, Group][]} */
let shown = [];
let limit = rowsToWindowEnd();

addEventListener('scroll', followWindow);
addEventListener('resize', followWindow);
filter.addEventListener('input', () => go(href({ filter: filter.value }), true));
filter.addEventListener('keydown', (event) => {
  if (event.key === 'Enter') byId('groups').querySelector('a')?.click();
});
sort.addEventListener('change', () => go(href({ sort: sort.value })));
for (const button of sortButtons) {
  const by = button.getAttribute('data-sort') ?? '';
  button.addEventListener('click', () => go(href({ sort: current().sort === by ? '' : by })));
}
document.addEventListener('keydown', (event) => {
  if (event.key !== '/' || event.target === filter || event.ctrlKey || event.metaKey || byId('overview').hidden) return;
  event.preventDefault();
  filter.focus();
});

/**
 * "Daemon 2 is down", or else the census.
 * @param {import('./types.js').Frame} frame
 */
export function summary(frame) {
  const [first, ...others] = frame.causes ?? [];
  if (!first) return census(frame);
  return `${subject(first)} ${first.what}${others.length ? `, and ${count(others.length, 'more problem')}` : ''}`;
}

/**
 * "23 groups, 2 unhealthy"
 * @param {import('./types.js').Frame} frame
 */
function census({ groups, needy, waiting }) {
  if (groups === 0) return 'No groups yet';
  return [count(groups, 'group'), waiting > 0 && `${number(waiting)} blocked`,
    (needy > 0 || waiting === 0) && `${needy ? number(needy) : 'none'} unhealthy`].filter(Boolean).join(', ');
}

/** Sets the controls from the address. */
export function readAddress() {
  const address = current();
  if (filter.value !== address.filter) filter.value = address.filter;
  sort.value = orders.has(address.sort) ? address.sort : '';
  for (const button of sortButtons) {
    const by = button.getAttribute('data-sort');
    const direction = by === 'name' || by === 'commit' ? 'ascending' : 'descending';
    /** @type {Element} */ (button.parentElement).ariaSort = by === sort.value ? direction : null;
  }
}

/**
 * @param {import('./store.js').Store} store
 * @param {import('./types.js').Frame} frame
 */
export function render(store, frame) {
  const all = store.list('groups');
  const needy = all.filter(([, g]) => g.troubles.length);
  const filtered = filter.value.trim() !== '';
  const matches = matcher(filter.value, searched);
  shown = filtered ? all.filter(([, g]) => matches(g)) : all;
  const order = orders.get(sort.value);
  if (order) shown.sort(([, a], [, b]) => order(a, b));

  fill(byId('summary'), summary(frame));
  const noQuorum = frame.causes?.[0].kind === 'no_quorum';
  fill(byId('census'), frame.causes !== undefined && !noQuorum && census(frame));
  fill(byId('causes'), ...(frame.causes ?? []).map((c) => h('li', 'card', trouble(subject(c), c))));
  fill(byId('unknown'), ...(frame.unknown ?? []).map((text) => h('p', '', sentence(text))));
  cards.update(noQuorum ? [] : needy.slice(0, maxCards));
  fill(byId('more-needy'), !noQuorum && needy.length > maxCards && `And ${number(needy.length - maxCards)} more, marked "unhealthy" in the list.`);
  fill(byId('risk'), risk(frame.risk));
  renderChanges(store);
  losses.update(store.list('losses'));
  placements.update(store.list('placements'));
  show(byId('all'), all.length > 0);
  fill(byId('matches'), filtered && `${number(shown.length)} of ${number(all.length)}`,
    frame.omitted > 0 && ` (${number(frame.omitted)} more are beyond the daemon's limit)`);
  drawRows();
  fill(byId('no-groups'), all.length === 0 ? noGroups() : shown.length === 0 && noMatch());
}

function rowsToWindowEnd() {
  return Math.ceil((scrollY + innerHeight) / minRowHeight) + spareRows;
}

/** Rows differ in height, so only the layout can tell. */
function rowsAboveWindow() {
  const first = Array.from(byId('groups').children).findIndex((row) => row.getBoundingClientRect().bottom > 0);
  return Math.max(first - spareRows, 0);
}

function followWindow() {
  if (byId('overview').hidden || rowsToWindowEnd() === limit) return;
  limit = rowsToWindowEnd();
  drawRows();
}

function drawRows() {
  table.update(shown, limit, rowsAboveWindow());
  // The rows that are left out keep their room, so that the scroll bar is true and End works.
  byId('all').style.paddingBottom = `${Math.max(shown.length - limit, 0) * minRowHeight}px`;
}

/**
 * What the filter searches beside the names.
 * @param {Group} g
 */
function searched(g) {
  // muster groups list has these words for the first two.
  const health = g.troubles.length ? 'needs-you' : g.waitsFor ? 'held-up' : g.state !== 'unknown' && 'healthy';
  return [row(g), card(g), stateName(g), g.placed ?? '', health];
}

function noGroups() {
  return h('div', '',
    h('p', '', 'A group appears here as soon as a consumer joins it or commits an offset. Any Kafka client will do, or:'),
    h('p', '', h('code', '', 'muster consume --group NAME --topic TOPIC')));
}

function noMatch() {
  return h('p', '', `No group matches “${filter.value}”. The filter looks at names, topics, and the words in the list and in the problems. `,
    h('a', { href: href({ filter: '' }) }, 'Show all groups'));
}

/** @param {Group} g */
function card(g) {
  return h('li', 'card', ...g.troubles.map((t) => trouble(groupLink(g.id, g.name), t)));
}

/** @param {import('./types.js').Loss} l */
function lossCard(l) {
  return h('li', 'card warning', loss(groupLink(l.id, l.name), l));
}

/** @param {import('./types.js').GroupPlacement} p */
function placementItem(p) {
  return h('li', '', status('idle', groupLink(p.id, p.name), ', ', ...placement(p)));
}

/** @param {Group} g */
function row(g) {
  return h('tr', g.troubles.length ? 'needy' : '',
    rowHead(groupLink(g.id, g.name), g.migration === 'dual' && h('span', 'tag', 'migrating')),
    cell('', 'state', groupState(g)),
    cell('members', 'num', number(g.members)),
    cell('owned', 'num', groupOwned(g)),
    cell('lag', g.lag ? 'num strong' : 'num', groupLag(g)),
    cell('lag time', 'num', lagTime(g)),
    cell('', g.lag ? 'trend' : 'trend quiet', groupTrend(g), doneIn(g)),
    cell('last commit', '', lastCommit(g)),
    g.lastMove ? cell('last move', 'cause', ago(g.lastMove), ' ', h('span', 'quiet', g.lastCause)) : cell('', 'cause'),
    commandCell(g.command));
}
