// The browser's copy of the daemon's lists. A row that has not changed stays the same object.

/** @typedef {import('./types.js').Lists} Lists */

export class Store {
  /** @type {Map<string, Map<string, object>>} */
  #lists = new Map();

  /**
   * Applies a frame, and reports whether any list has changed.
   * @param {import('./types.js').Frame} frame
   */
  apply(frame) {
    for (const [name, change] of Object.entries(frame.lists ?? {})) {
      const rows = this.#lists.get(name) ?? new Map();
      for (const [key, row] of Object.entries(change.rows)) rows.set(key, row);
      this.#lists.set(name, change.order ? new Map(change.order.map((key) => [key, rows.get(key)])) : rows);
    }
    return frame.lists !== undefined;
  }

  /**
   * Returns a list's keys and rows, in a new array.
   * @template {keyof Lists} K
   * @param {K} name
   */
  list(name) {
    return /** @type {[string, Lists[K]][]} */ ([...(this.#lists.get(name) ?? [])]);
  }

  /**
   * Returns the row of a list that has at most one.
   * @template {keyof Lists} K
   * @param {K} name
   */
  single(name) {
    return /** @type {Lists[K] | undefined} */ (this.#lists.get(name)?.get(''));
  }
}
