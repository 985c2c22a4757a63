// The picture of who owned what. It is a table, so that a screen reader can walk through it.

import { at } from './clock.js';
import { byId, fill, h, show } from './dom.js';
import { count, duration } from './format.js';
import { hue } from './parts.js';

/** @type {import('./types.js').Picture | undefined} */
let drawn;

/** @param {import('./types.js').Picture | undefined} picture */
export function renderPicture(picture) {
  show(byId('picture-section'), picture !== undefined);
  if (!picture || picture === drawn) return;
  drawn = picture;
  fill(byId('picture-note'), 'one column for each move; stripes mark a gap between owners',
    picture.omitted > 0 && `; ${count(picture.omitted, 'partition')} that moved less recently not shown`);
  fill(byId('picture'), h('table', { 'aria-labelledby': 'picture-title' },
    h('thead', '', h('tr', '', h('th', { scope: 'col' }, 'Partitions'), ...picture.columns.map(column))),
    h('tbody', '', ...picture.lanes.map((track) =>
      h('tr', '', trackHead(track), ...track.bars.map(bar))))));
}

/** @param {import('./types.js').Track} track */
function trackHead({ topic, numbers }) {
  return h('th', { scope: 'row', title: `${topic}:${numbers}` }, h('span', 'track', h('span', 'quiet', topic), h('span', '', `:${numbers}`)));
}

/** @param {{time: number, cause: string}} c */
function column({ time, cause }) {
  return h('th', { scope: 'col', title: cause || false }, time ? at(time) : 'Before', ' ', h('span', 'clip', cause.replace(/( \(.*\))?(, on host [^ ;]+)?$/, '')));
}

/** @param {import('./types.js').Bar} b */
function bar({ owner, columns, pause, untimed }) {
  return h('td', { colspan: columns }, h('div', 'span',
    untimed === true && h('span', { class: 'pause', role: 'img', 'aria-label': 'a gap of unknown length, then' }, '?'),
    !untimed && pause !== null && h('span', { class: 'pause', role: 'img', 'aria-label': `a gap of ${duration(pause)}, then` }, duration(pause)),
    h('span', owner && owner !== '(unknown)' ? `owner ${hue(owner)}` : 'owner nobody', h('span', 'name', owner || 'nobody'))));
}
