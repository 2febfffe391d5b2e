// Keeps a view up to date through `/watch`. `EventSource` cannot send a token in a header, so this reads the stream itself.

import { onTokenChange, send } from './api.js';
import { keyField, percentEncode } from './bytes.js';
import { badge, h, patch } from './dom.js';

const RETRY_MS = 2000;
const MIN_RELOAD_INTERVAL_MS = 1000;
/** The node sends an event at least every 5 s. */
const MAX_SILENCE_MS = 12e3;

const sleep = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

/** Calls `onEvent(name, data)` for each server-sent event, until the stream ends or stalls, the tab is hidden, or the tokens change. */
async function stream(prefix, signal, onEvent) {
  const controller = new AbortController();
  const stop = () => controller.abort();
  // Browsers open only six connections to a host, so hidden tabs must give theirs up.
  document.addEventListener('visibilitychange', stop, { signal: controller.signal });
  signal.addEventListener('abort', stop, { signal: controller.signal });
  onTokenChange(stop, { signal: controller.signal });
  let timer = setTimeout(stop, MAX_SILENCE_MS);
  try {
    const response = await send(`/watch?prefix=${percentEncode(prefix)}`, { signal: controller.signal });
    if (!response.ok) return response.status;
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let buffer = '';
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      clearTimeout(timer);
      timer = setTimeout(stop, MAX_SILENCE_MS);
      const events = (buffer + chunk.value).split('\n\n');
      buffer = events.pop();
      for (const event of events) {
        const field = (name) => event.split('\n').find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
        onEvent(field('event') ?? 'change', JSON.parse(field('data') ?? '{}'));
      }
    }
  } catch {
    // The caller reconnects.
  } finally {
    clearTimeout(timer);
    stop();
  }
  return null;
}

/**
 * Calls `reload` now, whenever a watch has been opened, and after each change under `prefix` for which `isRelevant(key, change)`
 * holds. Calls never overlap, and changes cause at most one per second. The result has `indicator`, an element that shows
 * whether the watch is open; `refresh`, which reloads at once; and `schedule`, which reloads as a change does.
 */
export function keepLive({ prefix, signal, isRelevant, reload }) {
  const indicator = h('span', { id: 'live' });
  let queue = Promise.resolve();
  let reloadsDue = 0;
  let isReloading = false;

  function refresh() {
    queue = queue.then(() => signal.aborted || reload()).catch(reportError);
    return queue;
  }

  async function schedule(reloads = 1) {
    reloadsDue = Math.max(reloadsDue, reloads);
    if (isReloading) return;
    isReloading = true;
    while (reloadsDue > 0 && !signal.aborted) {
      reloadsDue -= 1;
      await refresh();
      await sleep(MIN_RELOAD_INTERVAL_MS);
    }
    isReloading = false;
  }

  async function follow() {
    while (!signal.aborted) {
      let isOpen = false;
      const status = document.hidden ? null : await stream(prefix, signal, (name, change) => {
        if (!isOpen) {
          isOpen = true;
          refresh().then(() => isOpen && patch(indicator, badge('ok', 'live')));
        }
        // One replica can report a write before a quorum has it, so the first reload may be too early.
        if (name === 'change' && isRelevant(keyField(change, 'key'), change)) schedule(2);
      });
      isOpen = false;
      patch(indicator, badge('unknown', 'not live'));
      if (status === 400) return;
      // Only another token can help, and the view stays in place for it if its editor is open.
      if (status === 401 || status === 403) await new Promise((resolve) => { onTokenChange(resolve, { signal, once: true }); });
      else await sleep(RETRY_MS);
      // The node can serve reads but no watch, for example during an upgrade.
      if (status !== null) await refresh();
    }
  }

  onTokenChange(refresh, { signal });
  refresh();
  follow();
  return { indicator, refresh, schedule };
}
