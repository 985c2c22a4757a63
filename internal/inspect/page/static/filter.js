// Decides which groups match what somebody has typed.

/** @typedef {import('./types.js').Group} Group */
/** @typedef {import('./dom.js').Child} Child */

/** @type {WeakMap<Group, {names: string, words: string}>} a row that has not changed stays the same object */
const indexed = new WeakMap();

/**
 * Returns a test for a group. Each typed word must be a part of its name or of a topic, or the beginning of a word that
 * the page shows for it. So "table" does not find a group that is "stable".
 * @param {string} typed
 * @param {(g: Group) => Child[]} shown
 * @returns {(g: Group) => boolean}
 */
export function matcher(typed, shown) {
  const wanted = fold(typed).split(/\s+/).filter(Boolean);
  return (g) => {
    const index = indexed.get(g) ?? { names: names(g), words: words(shown(g).map(textOf).join(' ')) };
    indexed.set(g, index);
    return wanted.every((word) => index.names.includes(word) || (words(word) !== ' ' && index.words.includes(words(word))));
  };
}

/** @param {string} text */
function fold(text) {
  return text.normalize().toLowerCase();
}

/**
 * The id has the name as it was typed, even if the page shows it with escapes.
 * @param {Group} g
 */
function names(g) {
  return fold([g.name, new URLSearchParams(`id=${g.id}`).get('id'), ...g.topics].join('\n'));
}

/**
 * Returns the words of a text, each after one space.
 * @param {string} text
 */
function words(text) {
  return ` ${fold(text).split(/[^\p{L}\p{M}\p{N}]+/u).filter(Boolean).join(' ')}`;
}

/**
 * Commands are left out, because all groups have the same words there.
 * @param {Child} child
 * @returns {string}
 */
function textOf(child) {
  if (typeof child !== 'object') return child || '';
  return child.tag === 'code' ? '' : child.children.map(textOf).join(' ');
}
