// Says whether the facts are current. If not, a banner says why, and the page loses its colours.

import { at } from './clock.js';
import { byId, fill, h, show } from './dom.js';
import { sentence } from './format.js';

/** Facts count as current for so long. The daemon sends a frame every second. */
const freshMs = 4000;
/** An observer that nobody has watched may need so long for its first fresh facts. */
const graceMs = 2000;

let asOf = 0;
let broker = '';
let cluster = '';
let title = document.title;
let stale = false;
let timer = 0;
let graceEnd = 0;

/** Notes that a new stream has been asked for. */
export function expect() {
  graceEnd = performance.now() + graceMs;
  expireIn(freshMs, 'the daemon does not answer');
}

/** Notes that the page has given up its stream, so that the facts will be old when it is seen again. */
export function rest() {
  clearTimeout(timer);
  setTitle('Muster'); // its counts would grow old unnoticed
  paint(false, '');
}

/** @param {import('./types.js').Frame} frame */
export function heard(frame) {
  asOf = frame.at || asOf;
  broker = `daemon ${frame.broker}`;
  cluster = frame.cluster ?? '';
  fill(byId('brand-name'), cluster || 'Muster');
  const left = frame.at + freshMs - frame.now;
  if (frame.causes?.[0].kind === 'no_quorum') {
    paint(false, `the daemon cannot read the registry, because etcd ${frame.causes[0].what}`, true);
    expireIn(freshMs, 'the daemon does not answer');
  } else if (frame.problem) {
    lost(`the daemon cannot read the registry: ${frame.problem}`);
  } else if (left > 0) {
    paint(true, '');
    // If the next frame is not even due by then, it is the registry that is late.
    expireIn(left, left > 1500 ? 'the daemon does not answer' : 'the registry does not answer');
  } else if (performance.now() > graceEnd) {
    lost(frame.at ? 'the registry does not answer' : 'the daemon has not read the registry yet');
  }
}

/** @param {string} reason */
export function lost(reason) {
  clearTimeout(timer);
  paint(false, reason);
}

/**
 * @param {number} ms
 * @param {string} reason
 */
function expireIn(ms, reason) {
  clearTimeout(timer);
  timer = setTimeout(lost, ms, reason);
}

/**
 * @param {boolean} live
 * @param {string} reason why not; empty while connecting
 * @param {boolean} [explained] the daemon has told the cause, and the views show it
 */
function paint(live, reason, explained = false) {
  // A headline such as "none unhealthy" must not outlive its facts.
  const blind = reason !== '' && !explained;
  document.body.classList.toggle('blind', blind);
  document.body.classList.toggle('explained', explained);
  show(byId('blind'), blind);
  fill(byId('blind'), blind && 'The state of the cluster is unknown');
  document.body.classList.toggle('live', live);
  fill(byId('link'), live ? 'Live' : reason ? 'Not live' : 'Connecting', live && h('span', '', ` from ${broker}`));
  const when = asOf ? h('strong', '', 'Everything here is as of ', at(asOf), '. ') : false;
  fill(byId('banner'), reason !== '' && h('p', '', when, `${sentence(reason)} The page will resume by itself.`));
  stale = reason !== '';
  setTitle(title);
}

/** @param {string} text the title of the tab while the facts are current */
export function setTitle(text) {
  title = text;
  const shown = [stale && 'Not live', cluster, title].filter(Boolean).join(' · ');
  if (shown !== document.title) document.title = shown;
}
