// Receives the daemon's frames, and connects again whenever that fails. It reads the events
// with fetch, because EventSource hides why a daemon refuses, and then gives up.

const retryMs = 1000;
/** A connection that has been silent for so long may be dead without saying so. */
const deadMs = 10_000;

/** The version of the page's files that the daemon had at first. */
let build = '';

/**
 * @param {string} query names the view
 * @param {AbortSignal} stop
 * @param {(frame: import('./types.js').Frame) => void} onFrame
 * @param {(reason: string) => void} onLoss
 */
export async function follow(query, stop, onFrame, onLoss) {
  while (!stop.aborted) {
    const connection = new AbortController();
    const hangUp = () => connection.abort();
    let timer = setTimeout(hangUp, deadMs);
    stop.addEventListener('abort', hangUp);
    const reason = await read(query, connection.signal, (frame) => {
      clearTimeout(timer);
      timer = setTimeout(hangUp, deadMs);
      if (!stop.aborted) onFrame(frame);
    });
    clearTimeout(timer);
    stop.removeEventListener('abort', hangUp);
    hangUp();
    if (stop.aborted) return;
    onLoss(reason);
    await new Promise((resolve) => setTimeout(resolve, retryMs));
  }
}

/**
 * Reads one connection, and returns why it ended.
 * @param {string} query
 * @param {AbortSignal} signal
 * @param {(frame: import('./types.js').Frame) => void} onFrame
 */
async function read(query, signal, onFrame) {
  const lost = 'the daemon does not answer';
  // A relative address would inherit a password from the page's, and fetch refuses that.
  const address = new URL(`events${query}`, location.origin + location.pathname);
  const response = await fetch(address, { signal }).catch(() => null);
  if (!response?.body) return lost;
  if (response.status === 401 && build) location.reload(); // or each new attempt would ask for the password
  const served = response.headers.get('Muster-Build');
  if (!response.ok || !served) {
    const text = response.headers.get('Content-Type')?.startsWith('text/plain') ? await response.text().catch(() => '') : '';
    return text.trim().slice(0, 500) || lost; // a proxy's error page would say nothing useful
  }
  if ((build ||= served) !== served) location.reload();

  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ''; ; ) {
    const chunk = await reader.read().catch(() => null);
    if (!chunk || chunk.done) return lost;
    const events = (rest + chunk.value).split('\n\n');
    rest = events.pop() ?? '';
    for (const event of events) onFrame(JSON.parse(event.slice('data: '.length)));
  }
}
