// Pieces that several views share.

import { ago, at, atLeastSince, since, until } from './clock.js';
import { commandLine, copyButton } from './copy.js';
import { h } from './dom.js';
import { number, sentence } from './format.js';

/** @typedef {import('./dom.js').Child} Child */
/** @typedef {import('./types.js').Group} Group */

/** @type {Record<import('./types.js').Place, string>} in the order of the way */
export const places = { zookeeper: 'in ZooKeeper', split: 'split', muster: 'at Muster', kafka: 'at Kafka' };

/**
 * Words with a mark. Each tone has its own shape as well as its own colour.
 * @param {'good' | 'warn' | 'bad' | 'idle'} tone
 * @param {...Child} words
 */
export function status(tone, ...words) {
  return h('span', `status ${tone}`, ...words);
}

/**
 * A cell of a table. A narrow screen has no head row, and shows the label in the cell,
 * unless the value is unknown.
 * @param {string} label
 * @param {string} className
 * @param {...Child} children
 */
export function cell(label, className, ...children) {
  return h('td', { class: className || false, 'data-label': label || false, 'data-unknown': children[0] === '–' && '' }, ...children);
}

/** @param {...Child} children */
export function rowHead(...children) {
  return h('th', { scope: 'row' }, ...children);
}

/** @param {string} command */
export function commandCell(command) {
  return h('td', 'act', copyButton(command));
}

/**
 * @param {string} id
 * @param {string} name
 */
export function groupLink(id, name) {
  return h('a', { class: 'name', href: `?group=${id}`, 'data-group': id }, name);
}

/** @param {Group} g */
export function groupState(g) {
  if (g.troubles.length) return status('bad', 'unhealthy');
  if (g.waitsFor) return status('warn', 'blocked');
  const atRest = g.at !== undefined || g.state === 'empty' || g.state === 'reserved';
  return status(g.state === 'stable' ? 'good' : atRest ? 'idle' : 'warn', g.placed ? `${stateName(g)}, ${g.placed}` : stateName(g));
}

/** @param {Group} g */
export function stateName(g) {
  return g.at === undefined ? g.state : places[g.at];
}

/** @param {Group} g */
export function groupTrend(g) {
  return g.trend || (g.neverCommitted ? 'never committed' : '');
}

/** @param {Group} g */
export function doneIn(g) {
  return g.caughtUpAt !== undefined && h('span', 'detail', 'about ', until(g.caughtUpAt), ' left');
}

/**
 * How long the oldest unread record of a group or partition has waited.
 * @param {{lag: import('./types.js').Amount, lagPartial?: boolean, unread?: import('./types.js').Unread}} of
 * @param {'at least' | '≥'} [words] for a lower bound; a column has room only for the sign
 */
export function lagTime({ lag, lagPartial, unread }, words = '≥') {
  if (unread) return unread.atLeast ? atLeastSince(unread.since, words) : since(unread.since);
  return lagPartial || (lag ?? 0) > 0 ? 'unknown' : '';
}

/**
 * "paused for 3 h: orders:7, by ops"
 * @param {import('./types.js').Placement} p
 * @returns {Child[]}
 */
export function placement(p) {
  return [p.kind, p.since > 0 && ' for ', p.since > 0 && since(p.since), `: ${p.what}`];
}

/** @param {Group} g */
export function groupLag(g) {
  return g.lagPartial && g.lag !== null ? `≥ ${number(g.lag)}` : number(g.lag);
}

/** @param {Group} g */
export function groupOwned(g) {
  return g.partitions ? `${number(g.owned)} of ${number(g.partitions)}` : '–';
}

/**
 * The registry stores no times, so the daemon knows only of commits that it has seen.
 * @param {Group} g
 */
export function lastCommit(g) {
  if (g.lastCommit) return ago(g.lastCommit);
  return g.observed && g.lag !== null ? h('span', 'quiet', 'before ', at(g.observed)) : '–';
}

/**
 * What is wrong, since when, and why.
 * @param {Child} subject
 * @param {import('./types.js').Trouble} t
 */
export function trouble(subject, t) {
  const age = t.kind === 'no_quorum' ? [] : [' (', since(t.since), ')']; // ages stand still meanwhile
  return h('div', 'trouble',
    h('p', 'what', status('bad', subject, ` ${t.what}`)),
    t.since > 0 && h('p', 'when', 'since ', at(t.since), ...age),
    h('p', 'tag', t.name),
    h('p', 'why', t.why),
    commandLine(t.command));
}

/** @param {import('./types.js').Cause} cause */
export function subject(cause) {
  return cause.subject.replace(/^daemon/, 'Daemon');
}

/** @param {import('./types.js').Risk | undefined} r */
export function risk(r) {
  return r !== undefined && h('div', 'card warning', h('div', 'trouble',
    h('p', 'what', status('warn', sentence(r.what))),
    h('p', 'why', `${sentence(r.do).slice(0, -1)}:`),
    commandLine(r.command)));
}

/**
 * The notice that a group's offsets have moved on from records that the log had dropped.
 * @param {Child} subject
 * @param {import('./types.js').Loss} l
 */
export function loss(subject, l) {
  return h('div', 'trouble',
    h('p', 'what', status('warn', subject, ' may have lost records')),
    h('p', 'when', 'at ', at(l.time), ' (', ago(l.time), ')'),
    h('p', 'tag', 'notice'),
    h('p', 'why', l.command ? `${l.what}. To read all that is left there, also what it has read since, stop any Kafka clients and run:` : `${l.what}.`),
    commandLine(l.command));
}

const hueCount = 6; // see page.css

/** @type {Map<string, number>} */
const hues = new Map();

/**
 * Returns the class that colours a member. Colours repeat, so the label always stands beside it.
 * @param {string} label
 */
export function hue(label) {
  if (!hues.has(label)) hues.set(label, hues.size % hueCount);
  return `hue${hues.get(label)}`;
}

export function forgetHues() {
  hues.clear();
}

/** @param {string} label empty for nobody */
export function member(label) {
  return label ? h('span', `name member ${hue(label)}`, label) : h('span', 'quiet', 'nobody');
}
