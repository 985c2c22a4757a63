// The plot of a group's lag. Its labels are outside the drawing, which is stretched to any width.

import { at, currentTime } from './clock.js';
import { byId, fill, h, show } from './dom.js';
import { number, timeOfDay } from './format.js';

/** @typedef {{from: number, to: number, lag: import('./types.js').Amount}} Stretch a time with one lag */

const width = 1000;
const height = 100;
const longestMs = 30 * 60_000;
/** A shorter axis would make the first seconds look like a trend. */
const shortestMs = 60_000;

/** @param {import('./types.js').Plot | undefined} plot */
export function renderPlot(plot) {
  show(byId('plot-section'), plot !== undefined);
  if (!plot) return;
  const { points } = plot;
  const end = Math.max(currentTime(), points[points.length - 1].time + 1);
  const start = Math.min(Math.max(points[0].time, end - longestMs), end - shortestMs);
  const stretches = points
    .map((p, i) => ({ from: Math.max(p.time, start), to: points[i + 1]?.time ?? end, lag: p.lag }))
    .filter((s) => s.to > s.from);
  const top = Math.max(...stretches.map((s) => s.lag ?? 0));
  const x = (/** @type {number} */ time) => ((time - start) * width / (end - start)).toFixed(1);
  const y = (/** @type {number} */ lag) => (height - lag * height / Math.max(top, 1)).toFixed(1);

  let line = '';
  let area = '';
  let unknown = '';
  stretches.forEach(({ from, to, lag }, i) => {
    const box = (/** @type {string} */ upper) => `M${x(from)} ${height}V${upper}H${x(to)}V${height}Z`;
    if (lag === null) {
      unknown += box('0');
      return;
    }
    const continues = i > 0 && stretches[i - 1].lag !== null;
    line += `${continues ? 'V' : `M${x(from)} `}${y(lag)}H${x(to)}`;
    area += box(y(lag));
  });
  fill(byId('plot-note'), unknown !== '' && 'grey marks a time with an unknown lag');
  fill(byId('plot'),
    h('div', { class: 'scale', 'aria-hidden': 'true' }, h('span', '', top > 0 && number(top)), h('span', '', '0')),
    h('svg', { viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': describe(stretches, top, end) },
      h('path', { class: 'unknown', d: unknown }), h('path', { class: 'area', d: area }), h('path', { class: 'line', d: line })),
    h('div', { class: 'times', 'aria-hidden': 'true' }, at(start), at(end)));
}

/**
 * "The lag was 0 at 21:40:03, and is 1,200 now. The most was 5,000."
 * @param {Stretch[]} stretches
 * @param {number} top
 * @param {number} now
 */
function describe(stretches, top, now) {
  const first = stretches[0];
  const amount = (/** @type {Stretch} */ s) => (s.lag === null ? 'unknown' : number(s.lag));
  return [
    `The lag was ${amount(first)} at ${timeOfDay(first.from, now)}, and is ${amount(stretches[stretches.length - 1])} now.`,
    stretches.some((s) => s.lag !== null) && `The most was ${number(top)}.`,
    stretches.slice(1, -1).some((s) => s.lag === null) && 'It was unknown for a time in between.',
  ].filter(Boolean).join(' ');
}
