// Checks that TestPage runs inside the page. Each returns a description of what it has found.

/** The visible elements. Those that only a screen reader gets are left out. */
function visible() {
  return Array.from(document.querySelectorAll('body *')).filter((e) => e.checkVisibility() && !e.closest('.unseen'));
}

/** @param {Element} e */
function describe(e) {
  return `${e.tagName}.${e.className} ${e.textContent.slice(0, 40)}`;
}

/**
 * Returns red, green, blue and alpha.
 * @param {string} css a computed colour
 */
function channels(css) {
  const [r = 0, g = 0, b = 0, a = 1] = (css.match(/[\d.]+/g) ?? []).map(Number);
  return [r, g, b, a];
}

/**
 * Relative luminance, as WCAG defines it.
 * @param {string} css
 */
function luminance(css) {
  const [r, g, b] = channels(css).map((c) => c / 255).map((c) => (c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4));
  return 0.2126 * r + 0.7152 * g + 0.0722 * b;
}

/**
 * @param {Element} e
 * @returns {string}
 */
function background(e) {
  const own = getComputedStyle(e).backgroundColor;
  return channels(own)[3] > 0 || !e.parentElement ? own : background(e.parentElement);
}

/** What reaches beyond the window, or beyond its cell. Only the picture may scroll sideways. */
export function overflows() {
  const { clientWidth, scrollWidth } = document.documentElement;
  const spills = (/** @type {Element} */ e) => e.scrollWidth > e.clientWidth + 1 && getComputedStyle(e).textOverflow !== 'ellipsis';
  const found = visible().filter((e) => !e.closest('#picture *, td.cause *'))
    .filter((e) => e.getBoundingClientRect().right > clientWidth + 0.5 || (e.matches('td, th, #link') && spills(e)));
  return [...(scrollWidth > clientWidth ? ['the document'] : []), ...found.map(describe)];
}

/** Text with less than WCAG's contrast of 4.5. */
export function faintTexts() {
  return visible()
    .filter((e) => Array.from(e.childNodes).some((n) => n instanceof Text && n.data.trim()))
    .filter((e) => {
      const [dark, light] = [getComputedStyle(e).color, background(e)].map(luminance).sort((a, b) => a - b);
      return (light + 0.05) / (dark + 0.05) < 4.5;
    })
    .map(describe);
}

/** Coloured things that do not also say in words what the colour says. */
export function wordlessStates() {
  return visible()
    .filter((e) => (e.matches('.status, .member, .owner, .pause') && !e.textContent.trim()) || (e.matches('.needy, .card') && !e.querySelector('.status')))
    .map(describe);
}

/** Everything that is green. */
export function greens() {
  const isGreen = (/** @type {number[]} */ [r, g, b, a]) => a > 0 && g > r + 10 && g > b + 10;
  return visible()
    .filter((e) => [null, '::before', '::after'].map((part) => getComputedStyle(e, part))
      .some((s) => [s.color, s.backgroundColor, s.borderLeftColor].map(channels).some(isGreen)))
    .map(describe);
}

/** Changes of a list after which its order is wrong or the focus is gone: all from "abcd" to any four of five rows. */
export async function badReorders() {
  const { List } = await import(new URL('static/list.js', location.href).href);
  const parent = document.body.appendChild(Object.assign(document.createElement('div'), { id: 'scratch' }));
  const list = new List('scratch', (/** @type {string} */ key) => ({ tag: 'button', attributes: {}, children: [key] }));
  const update = (/** @type {string} */ keys) => list.update(Array.from(keys, (key) => [key, key]));
  let orders = [''];
  for (let i = 0; i < 4; i++) orders = orders.flatMap((o) => Array.from('abcde').filter((key) => !o.includes(key)).map((key) => o + key));
  const bad = [];
  for (const order of orders) {
    for (const key of Array.from('abcd').filter((key) => order.includes(key))) {
      update('abcd');
      const button = parent.querySelectorAll('button')['abcd'.indexOf(key)];
      button.focus({ preventScroll: true });
      update(order);
      if (parent.textContent !== order || document.activeElement !== button) bad.push(`${order} with the focus on ${key}`);
    }
  }
  parent.remove();
  return bad;
}
