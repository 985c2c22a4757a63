// Shows the view that the address names, and keeps a stream open for it.

import { current, followLinks, href } from './address.js';
import { setClock } from './clock.js';
import * as cluster from './cluster.js';
import { listenForCopies } from './copy.js';
import * as cutover from './cutover.js';
import { byId, show } from './dom.js';
import * as freshness from './freshness.js';
import * as group from './group.js';
import * as overview from './overview.js';
import { restoreScroll } from './scroll.js';
import { Store } from './store.js';
import { follow } from './stream.js';

const views = { overview, group, cluster, cutover };

/** @type {keyof typeof views} */
let view = 'overview';
/** @type {string | undefined} names the view to the daemon */
let query;
/** The query whose group the group view shows. */
let groupQuery = '';
let store = new Store();
/** @type {import('./types.js').Frame | undefined} the latest with facts */
let frame;
let stream = new AbortController();

function readAddress() {
  const address = current();
  view = address.view === 'cluster' || address.view === 'cutover' ? address.view : address.group ? 'group' : 'overview';
  overview.readAddress();
  group.readAddress();
  byId('to-groups').setAttribute('href', href({ view: '', group: '', order: '' }));
  byId('to-cluster').setAttribute('href', href({ view: 'cluster', group: '', order: '' }));
  byId('to-cutover').setAttribute('href', href({ view: 'cutover', group: '', order: '' }));
  byId('to-groups').ariaCurrent = { overview: 'page', group: 'true', cluster: null, cutover: null }[view];
  byId('to-cluster').ariaCurrent = view === 'cluster' ? 'page' : null;
  byId('to-cutover').ariaCurrent = view === 'cutover' ? 'page' : null;

  const wanted = { overview: '', group: `?group=${address.group}`, cluster: '?view=cluster', cutover: '?view=cutover' }[view];
  if (wanted === query) return render();
  // A view keeps its elements while it is hidden, so that Back finds its place in them.
  if (view === 'group' && wanted !== groupQuery) {
    groupQuery = wanted;
    group.clear();
  }
  for (const name in views) show(byId(name), name === view);
  if (query !== undefined) byId(view).querySelector('h1')?.focus({ preventScroll: true });
  query = wanted;
  store = new Store();
  frame = undefined;
  connect();
}

// A hidden tab gives up its stream, because a browser allows only six connections to a host.
function connect() {
  stream.abort();
  if (document.hidden) return freshness.rest();
  stream = new AbortController();
  freshness.expect();
  void follow(query ?? '', stream.signal, receive, freshness.lost);
}

/** @param {import('./types.js').Frame} next */
function receive(next) {
  if (next.at) {
    const changed = store.apply(next) || verdict(next) !== (frame && verdict(frame));
    frame = next;
    setClock(next.problem ? next.at : next.now, byId(view));
    if (changed) render();
  }
  freshness.heard(next);
}

/** @param {import('./types.js').Frame} f */
function verdict(f) {
  const plotStep = view === 'group' && Math.floor(f.now / 15_000); // the plot moves on while the lag stands still
  return JSON.stringify([plotStep, f.groups, f.needy, f.waiting, f.causes, f.unknown, f.risk, f.cutover]);
}

function render() {
  if (!frame) return;
  show(byId('to-cutover'), view === 'cutover' || frame.cutover === true);
  views[view].render(store, frame);
  restoreScroll();
  const subject = { overview: '', group: store.single('head')?.name, cluster: 'Cluster', cutover: 'Cut-over' }[view];
  freshness.setTitle([subject, overview.summary(frame), 'Muster'].filter(Boolean).join(' · '));
}

addEventListener('popstate', readAddress);
document.addEventListener('visibilitychange', connect);
followLinks();
listenForCopies();
readAddress();
