// The latest entries of the cluster's history.

import { at } from './clock.js';
import { copyButton } from './copy.js';
import { byId, fill, h, show } from './dom.js';
import { sentence } from './format.js';
import { List } from './list.js';
import { groupLink } from './parts.js';

const changes = new List('changes', item, 3);

/** @param {import('./store.js').Store} store */
export function renderChanges(store) {
  const history = store.single('history');
  if (!history) return;
  const rows = store.list('changes');
  show(byId('changes-section'), rows.length > 0 || history.problem !== '');
  fill(byId('changes-note'), history.problem ? sentence(history.problem) : 'newest first', copyButton(history.command));
  changes.update(rows);
}

/** @param {import('./types.js').Change} c */
function item(c) {
  const what = [c.member, c.action, c.partitions].filter(Boolean).join(' ');
  return h('li', '',
    h('span', 'quiet', c.bound !== undefined && `${c.bound} `, c.time ? at(c.time) : 'at an unknown time'),
    c.groupId === '' ? h('span', '', c.reason)
      : h('span', '', groupLink(c.groupId, c.group), ': ', h('span', 'name', what), h('span', 'quiet', ` (${c.reason})`)));
}
