// Keeps the children of an element in step with a list of rows.

import { byId, draw, fill, show } from './dom.js';
import { number } from './format.js';

/**
 * @template T
 */
export class List {
  /** @type {Map<string, {row: T, node: ChildNode, asleep: boolean}>} */
  #items = new Map();
  /** @type {[string, T][]} */
  #rows = [];
  #expanded = false;
  #parent;
  #sketch;
  #limit;
  #more;

  /**
   * @param {string} id of the parent
   * @param {(row: T) => import('./dom.js').Sketch} sketch
   * @param {number} [limit] how many rows show until the button "more-ID" is pressed
   */
  constructor(id, sketch, limit = Infinity) {
    this.#parent = byId(id);
    this.#sketch = sketch;
    this.#limit = limit;
    this.#more = limit < Infinity ? byId(`more-${id}`) : null;
    this.#more?.addEventListener('click', () => {
      this.#expanded = !this.#expanded;
      this.update(this.#rows);
    });
  }

  /**
   * Draws the rows that are new objects, and moves those that have a new place. A row with the
   * focus or the selection stays, even if it drops beyond the limit.
   * @param {[string, T][]} rows with their keys
   * @param {number} [limit]
   * @param {number} [above] how many rows are out of sight; they stay as they are until they are not
   */
  update(rows, limit = this.#expanded ? Infinity : this.#limit, above = 0) {
    this.#rows = rows;
    const used = childrenInUse(this.#parent);
    const items = new Map();
    rows.forEach(([key, row], i) => {
      const item = this.#items.get(key);
      if (i >= limit && !used.has(item?.node)) return;
      const asleep = i < above && item !== undefined;
      const keep = item && (asleep || (item.row === row && !item.asleep));
      const next = keep ? item : { row, node: draw(item?.node ?? null, this.#sketch(row)), asleep: item?.asleep ?? false };
      if (next.asleep !== asleep) /** @type {Element} */ (next.node).toggleAttribute('data-asleep', (next.asleep = asleep));
      items.set(key, next);
    });
    for (const [key, item] of this.#items) {
      if (!items.has(key)) item.node.remove();
    }
    this.#items = items;
    arrange(this.#parent, Array.from(items.values(), (item) => item.node), used);
    if (this.#more) {
      show(this.#more, rows.length > this.#limit);
      const nouns = this.#parent.id.replace('-', ' ');
      const all = rows.length === 1 ? `Show the ${nouns.slice(0, -1)}` : `Show all ${number(rows.length)} ${nouns}`;
      fill(this.#more, !this.#expanded ? all : this.#limit > 0 ? `Show only the first ${this.#limit}` : 'Hide');
    }
  }

  /** Empties and collapses the list. */
  clear() {
    this.#expanded = false;
    this.update([]);
  }
}

/** @type {Range | null} the selection; asking for it during an update would force a layout */
let selected = null;
document.addEventListener('selectionchange', () => {
  const selection = getSelection();
  selected = selection?.type === 'Range' ? selection.getRangeAt(0) : null;
});

/**
 * @param {Element} parent
 * @returns {Set<Node | null | undefined>}
 */
function childrenInUse(parent) {
  const focused = parent.contains(document.activeElement);
  if (!focused && !selected) return new Set();
  return new Set(Array.from(parent.children).filter((child) => child.contains(document.activeElement) || selected?.intersectsNode(child)));
}

/**
 * Puts nodes in order. Moving a node takes the focus and the selection from it, so the others
 * move around the used ones.
 * @param {Element} parent
 * @param {ChildNode[]} nodes all of its present and new children
 * @param {Set<Node | null | undefined>} used
 */
function arrange(parent, nodes, used) {
  const skipped = new Set(); // they stand before next, and move when their turn comes
  let next = parent.firstChild;
  for (const node of nodes) {
    // Skipping one node keeps a row that has dropped from making all those after it move.
    if (node === next || (node === next?.nextSibling && !used.has(next)) || (used.has(node) && !skipped.has(node))) {
      for (; next && next !== node; next = next.nextSibling) skipped.add(next);
      next = node.nextSibling;
    } else {
      parent.insertBefore(node, next);
    }
  }
}
