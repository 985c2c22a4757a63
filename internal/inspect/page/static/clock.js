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
    fill(element, ageText(Number(element.getAttribute('data-since')), /** @type {Form} */ (element.getAttribute('data-form'))));
  }
}

export function currentTime() {
  return now;
}

/** @typedef {'age' | 'ago' | 'at least' | '≥' | 'left'} Form */

/**
 * @param {number} time
 * @param {Form} form
 */
function ageText(time, form) {
  switch (form) {
    case 'ago': return now - time < 10_000 ? 'just now' : `${age(now - time)} ago`;
    case 'at least':
    case '≥': return now - time < ageStepMs ? 'unknown' : `${form} ${age(now - time, Math.floor)}`;
    case 'left': return age(Math.max(time - now, ageStepMs));
    default: return age(now - time);
  }
}

/**
 * @param {number} time
 * @param {Form} form
 */
function ticking(time, form) {
  return h('span', { class: 'age', 'data-since': time, 'data-form': form }, ageText(time, form));
}

/**
 * "4 min"
 * @param {number} time
 */
export function since(time) {
  return time ? ticking(time, 'age') : '–';
}

/**
 * "4 min ago"
 * @param {number} time
 */
export function ago(time) {
  return ticking(time, 'ago');
}

/**
 * "at least 4 min"
 * @param {number} time
 * @param {'at least' | '≥'} words
 */
export function atLeastSince(time, words) {
  return ticking(time, words);
}

/**
 * "4 min", for a time to come
 * @param {number} time
 */
export function until(time) {
  return ticking(time, 'left');
}

/**
 * "21:40:03"
 * @param {number} time
 */
export function at(time) {
  const iso = new Date(time).toISOString();
  return time ? h('time', { datetime: iso, title: iso }, timeOfDay(time, now)) : '–';
}
