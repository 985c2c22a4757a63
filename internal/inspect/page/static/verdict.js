// What muster status prints: the verdict, the problems, and the doctor's findings.

import { at } from './clock.js';
import { commandLine, copyButton } from './copy.js';
import { byId, fill, h } from './dom.js';
import { count, number, sentence } from './format.js';
import { List } from './list.js';
import { groupLink, risk, status, subject, trouble } from './parts.js';

const problems = new List('problems', problemCard);
const findings = new List('findings', findingCard);

/**
 * @param {import('./store.js').Store} store
 * @param {import('./types.js').Frame} frame
 */
export function renderVerdict(store, frame) {
  const v = store.single('verdict');
  problems.update(store.list('problems'));
  findings.update(store.list('findings'));
  fill(byId('doctor'), v !== undefined && verdict(v, frame));
  fill(byId('cluster-risk'), risk(frame.risk));
  fill(byId('cluster-notes'),
    ...(v?.notes ?? []).map((text) => h('p', '', sentence(text))),
    ...(frame.unknown ?? []).map((text) => h('p', '', `Unknown: ${text}.`)));
}

/**
 * @param {import('./types.js').Verdict} v
 * @param {import('./types.js').Frame} frame
 */
function verdict(v, frame) {
  const result = v.state === 'unhealthy' ? status('bad', `${count(v.problems, 'problem')}.`)
    : v.state === 'open' ? status('idle', `No verdict yet: ${v.doubt}.`)
      : frame.risk ? status('warn', 'The quorum is at risk.')
        : frame.unknown?.length ? status('idle', 'No problem is known, but not all can be seen.') : status('good', 'Nothing is wrong.');
  // The summary begins with "healthy", which a doubt would contradict.
  const summary = v.state !== 'open' && v.summary !== '';
  return h('p', '', result,
    h('span', 'quiet', summary && ` ${sentence(v.summary)} Examined at `, summary && at(v.at), summary && '.',
      v.state === 'unhealthy' && !summary && v.doubt !== '' && ` ${sentence(v.doubt)}`,
      v.unsettled > 0 && ` ${number(v.unsettled)} could not be judged while things were changing.`,
      v.omitted > 0 && ` Not shown: ${number(v.omitted)} more.`,
      v.busy && v.doubt === '' && ' Examining again…'),
    copyButton(v.command));
}

/** @param {import('./types.js').Problem} p */
function problemCard(p) {
  return h('li', 'card', trouble(p.groupId ? groupLink(p.groupId, p.subject) : subject(p), p));
}

/** @param {import('./types.js').Finding} f */
function findingCard(f) {
  const tone = f.severity === 'error' ? 'bad' : f.severity === 'warning' ? 'warn' : 'idle';
  return h('li', `card ${f.severity}`, h('div', 'trouble',
    h('p', 'what', status(tone, `${f.severity}: `, f.groupId !== '' && groupLink(f.groupId, f.group), f.groupId !== '' && ': ', f.what || f.name)),
    h('p', 'tag', f.name),
    h('div', 'why',
      h('p', '', sentence(f.means), f.path !== '/' && h('span', 'quiet name', ` ${f.path}`)),
      h('p', '', h('strong', '', 'What to do: '), `${f.do}.`)),
    commandLine(f.command)));
}
