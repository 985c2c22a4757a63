// Writes numbers and times. The page is in English, whatever the browser's language.

const digits = new Intl.NumberFormat('en-US');
const day = new Intl.DateTimeFormat('en-US', { month: 'short', day: 'numeric' });

/** Ages advance in steps, because numbers that tick each second distract, and cost a repaint each. */
export const ageStepMs = 5000;

/** @param {number | null} n null is unknown */
export function number(n) {
  return n === null ? '–' : digits.format(n);
}

/**
 * @param {number} n
 * @param {string} noun in the singular
 */
export function count(n, noun) {
  return `${number(n)} ${noun}${n === 1 ? '' : 's'}`;
}

/**
 * Writes a time of day in the browser's time zone, with the date if it is half a day ago.
 * @param {number} time
 * @param {number} now
 */
export function timeOfDay(time, now) {
  const date = new Date(time);
  const clock = date.toTimeString().slice(0, 8);
  return now - time < 12 * 3600_000 ? clock : `${day.format(date)} ${clock}`;
}

/**
 * Writes an age in one unit.
 * @param {number} ms
 * @param {(n: number) => number} [round] for hours and days
 */
export function age(ms, round = Math.round) {
  const s = Math.floor(ms / ageStepMs) * (ageStepMs / 1000);
  if (s <= 0) return `<${ageStepMs / 1000} s`;
  if (s < 60) return `${s} s`;
  if (s < 100 * 60) return `${Math.floor(s / 60)} min`;
  if (s < 48 * 3600) return `${round(s / 3600)} h`;
  return `${round(s / 86400)} d`;
}

/**
 * Writes the length of a gap.
 * @param {number} ms
 */
export function duration(ms) {
  if (ms < 1) return '<1 ms';
  if (ms < 1000) return `${ms} ms`;
  return ms < 100_000 ? `${(ms / 1000).toFixed(1)} s` : age(ms);
}

/** @param {string} text */
export function sentence(text) {
  return text && `${text[0].toUpperCase()}${text.slice(1)}.`;
}
