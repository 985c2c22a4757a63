// Builds and updates elements. Strings only ever become text nodes or attribute values. An
// update touches only the nodes that differ, so focus and selection survive it.

/** @typedef {{tag: string, attributes: Attributes, children: Child[]}} Sketch what an element should be */
/** @typedef {Record<string, string | number | false>} Attributes false leaves one out */
/** @typedef {Sketch | string | false} Child false holds the place of an absent one */

/**
 * @param {string} tag
 * @param {Attributes | string} attributes or only the class
 * @param {...Child} children
 * @returns {Sketch}
 */
export function h(tag, attributes, ...children) {
  return { tag, attributes: typeof attributes === 'string' ? { class: attributes || false } : attributes, children };
}

/** @param {string} id */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/** @type {WeakMap<Node, Child>} what each node was last made to be; reading that is cheaper than reading the node */
const drawn = new WeakMap();

/**
 * Makes the children of an element match.
 * @param {Element} parent
 * @param {...Child} children
 */
export function fill(parent, ...children) {
  let node = parent.firstChild;
  for (const child of children) {
    const next = draw(node, child);
    if (!node) parent.append(next);
    else if (next !== node) node.replaceWith(next);
    node = next.nextSibling;
  }
  while (node) {
    const next = node.nextSibling;
    node.remove();
    node = next;
  }
}

/**
 * Updates node and returns it, or returns a new one if it is of the wrong kind.
 * @param {ChildNode | null} node
 * @param {Child} child
 * @returns {ChildNode}
 */
export function draw(node, child) {
  const old = node ? drawn.get(node) : undefined;
  if (node && old === child) return node;
  if (typeof child !== 'object') {
    if (node instanceof Text) node.data = child || '';
    else node = document.createTextNode(child || '');
  } else {
    const reuse = typeof old === 'object' && old.tag === child.tag;
    const element = reuse ? /** @type {Element} */ (node) : create(child.tag);
    setAttributes(element, reuse ? old.attributes : {}, child.attributes);
    fill(element, ...child.children);
    node = element;
  }
  drawn.set(node, child);
  return node;
}

/** @param {string} tag */
function create(tag) {
  return tag === 'svg' || tag === 'path' ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
}

/**
 * @param {Element} element
 * @param {Attributes} old
 * @param {Attributes} attributes
 */
function setAttributes(element, old, attributes) {
  for (const name in old) {
    if (!(name in attributes)) element.removeAttribute(name);
  }
  for (const name in attributes) {
    const value = attributes[name];
    if (value === (old[name] ?? false)) continue;
    if (value === false) element.removeAttribute(name);
    else element.setAttribute(name, String(value));
  }
}

/**
 * @param {HTMLElement} element
 * @param {boolean} visible
 */
export function show(element, visible) {
  if (element.hidden === visible) element.hidden = !visible;
}
