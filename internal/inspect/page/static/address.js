// Keeps the state of the page in its address.

/**
 * @typedef {object} Address
 * @property {string} view "cluster", "cutover", or empty
 * @property {string} group still percent-encoded, because a name need not be UTF-8
 * @property {string} filter of the groups
 * @property {string} sort of the groups
 * @property {string} order of a group's partitions
 */

/** @returns {Address} */
export function current() {
  const query = new URLSearchParams(location.search);
  const get = (/** @type {string} */ name) => query.get(name) ?? '';
  // In an address that somebody has typed, the daemon would refuse a bare % or ;.
  const group = /[?&]group=([^&]*)/.exec(location.search)?.[1].replace(/%(?![\da-f]{2})|;/gi, encodeURIComponent) ?? '';
  return { view: get('view'), group, filter: get('filter'), sort: get('sort'), order: get('order') };
}

/**
 * Returns the current address with some changes, as a relative URL.
 * @param {Partial<Address>} changes
 */
export function href(changes) {
  const parts = Object.entries({ ...current(), ...changes })
    .filter(([, value]) => value)
    .map(([name, value]) => `${name}=${name === 'group' ? value : encodeURIComponent(value)}`);
  return parts.length ? `?${parts.join('&')}` : './';
}

/**
 * Goes to an address without loading the page. Like Back, it fires popstate.
 * @param {string} url
 * @param {boolean} [replace] leaves no step in the history
 */
export function go(url, replace = false) {
  if (replace) history.replaceState(null, '', url);
  else history.pushState(null, '', url);
  dispatchEvent(new PopStateEvent('popstate'));
}

/** Makes the page's links use go. A link to a group keeps the filter and the order. */
export function followLinks() {
  document.addEventListener('click', (event) => {
    const link = event.target instanceof Element && event.target.closest('a');
    if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    const group = link.getAttribute('data-group');
    go(group ? href({ view: '', group, order: '' }) : link.href);
    scrollTo(0, 0);
  });
}
