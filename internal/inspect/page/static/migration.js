// The state of a group's migration.

import { at } from './clock.js';
import { commandLine, copyButton } from './copy.js';
import { h } from './dom.js';
import { status } from './parts.js';

const phases = new Map([
  ['registry', 'Offsets are kept in the registry'],
  ['dual', 'Offsets are committed to both stores'],
  ['topic', 'Offsets are kept in __consumer_offsets'],
]);

/**
 * @param {import('./types.js').Migration | undefined} m
 * @returns {import('./dom.js').Child[]}
 */
export function migration(m) {
  if (!m) return [];
  // After a migration has ended, the way back is no next step.
  const steps = m.phase === 'dual' ? m.steps : m.steps.filter((s) => !s.back);
  return [
    h('div', 'tools', h('h2', '', 'Migration'),
      h('ol', { class: 'phases', 'aria-label': 'Phases' },
        ...Array.from(phases.keys(), (phase) => h('li', { 'aria-current': phase === m.phase && 'step' }, phase)))),
    m.phase !== '' && h('p', '', `Phase ${m.phase}`, m.since > 0 && ' since ', m.since > 0 && at(m.since), `. ${phases.get(m.phase) ?? ''}`,
      m.to !== '' && `, migrating to the ${m.to}`, '.', copyButton(m.command)),
    h('div', 'steps', ...steps.map(step)),
    ...m.notes.map((text) => h('p', 'note', text)),
  ];
}

/** @param {import('./types.js').Step} s */
function step(s) {
  const title = `${s.back ? 'Back' : 'Next step'} to phase ${s.leads}: `;
  return h('div', '',
    h('p', '', s.ready ? status(s.back ? 'idle' : 'good', title, 'ready') : status('warn', title, 'not ready')),
    h('ul', '', ...s.missing.map((text) => h('li', '', text))),
    commandLine(s.command));
}
