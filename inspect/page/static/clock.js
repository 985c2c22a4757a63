// Shows times and ages by the daemon's clock, because the browser's may be wrong. The clock
// moves only with the frames, so ages stand still while the facts do.

import { fill, h } from './dom.js';
import { age, ageStepMs, timeOfDay } from './format.js';

let now = 0;

/**
 * Sets the clock, and updates the ages below an element.
 * @param {number} time
 * @param {Element} root
 */
export function setClock(time, root) {
  const sameStep = Math.floor(time / ageStepMs) === Math.floor(now / ageStepMs);
  now = time;
  if (sameStep) return;
  for (const element of root.querySelectorAll('[data-since]:not([data-asleep] *)')) {
    fill(element, ageText(Number(element.getAttribute('data-since')), element.hasAttribute('data-ago')));
  }
}

/**
 * @param {number} time
 * @param {boolean} ago
 */
function ageText(time, ago) {
  if (!ago) return age(now - time);
  return now - time < 10_000 ? 'just now' : `${age(now - time)} ago`;
}

/**
 * "4 min"
 * @param {number} time
 */
export function since(time) {
  return time ? h('span', { class: 'age', 'data-since': time }, ageText(time, false)) : '–';
}

/**
 * "4 min ago"
 * @param {number} time
 */
export function ago(time) {
  return h('span', { class: 'age', 'data-since': time, 'data-ago': '' }, ageText(time, true));
}

/**
 * "21:40:03"
 * @param {number} time
 */
export function at(time) {
  const iso = new Date(time).toISOString();
  return time ? h('time', { datetime: iso, title: iso }, timeOfDay(time, now)) : '–';
}
