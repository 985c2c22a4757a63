// Keeps the place in the page over a reload. The browser gives up on that before the rows arrive.

/** The lists of a view arrive within this time. */
const patienceMs = 5000;

const navigation = /** @type {PerformanceNavigationTiming | undefined} */ (performance.getEntriesByType('navigation')[0]);
let wanted = navigation?.type === 'reload' ? Number(history.state?.scrollY ?? 0) : 0;

addEventListener('scrollend', () => wanted === 0 && history.replaceState({ scrollY }, ''));
for (const type of ['wheel', 'touchstart', 'keydown', 'mousedown']) addEventListener(type, () => (wanted = 0), { passive: true });
setTimeout(() => (wanted = 0), patienceMs);

/** Returns to the place before a reload, as far as the page reaches by now. */
export function restoreScroll() {
  if (wanted > 0) scrollTo(0, wanted);
}
