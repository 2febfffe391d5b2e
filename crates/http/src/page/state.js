// Polls the state of the cluster once per second while the tab is visible.

import { getJson, tokens } from './api.js';
import { currentRoute } from './router.js';

const INTERVAL_MS = 1000;
const TIMEOUT_MS = 5000;

export const state = {
  /** The last responses of `/cluster`, `/admin/overview` and `/admin/top`. They are kept while the node is not responding. */
  cluster: null,
  overview: null,
  top: null,
  /** The `RequestError` of the last request for each of them, or `null`. */
  clusterError: null,
  overviewError: null,
  topError: null,
  /** When `cluster` was received, in Unix milliseconds. */
  updatedMs: null,
};

/** Whether the node that served the page has stopped responding. A proxy reports that as a server error. */
export const isOffline = () => state.clusterError !== null && (state.clusterError.status === 0 || state.clusterError.status >= 500);

export const needsToken = (error) => error?.status === 401 || error?.status === 403;

const updates = new EventTarget();

/** Calls `listener` now and after every poll, until `signal` is aborted. */
export function subscribe(listener, signal) {
  updates.addEventListener('update', () => listener(), { signal });
  listener();
}

async function load(name, path, role) {
  const error = state[`${name}Error`];
  // Retrying cannot help if the token is wrong, or if this address does not serve the path.
  if (needsToken(error) || error?.status === 404) return;
  try {
    state[name] = await getJson(path, { role, timeoutMs: TIMEOUT_MS });
    state[`${name}Error`] = null;
    if (name === 'cluster') state.updatedMs = Date.now();
  } catch (failure) {
    state[`${name}Error`] = failure;
    if (needsToken(failure)) state[name] = null;
  }
}

/** The path and the role for the state of the cluster, which either token may see. */
export const clusterSource = () => (tokens.monitor && !tokens.client && state.overview ? ['/admin/cluster', 'monitor'] : ['/cluster', 'client']);

async function poll() {
  if (tokens.monitor && !state.overview) await load('overview', '/admin/overview', 'monitor');
  const [path, role] = clusterSource();
  const isOverview = currentRoute().name === 'overview';
  await Promise.all([
    load('cluster', isOverview ? `${path}?ring=true` : path, role),
    currentRoute().name === 'top' && load('top', '/admin/top', tokens.monitor ? 'monitor' : 'client'),
    // This request makes the node query its peers, so other views send it only once, for the addresses.
    (isOverview || !state.overview) && load('overview', '/admin/overview', 'monitor'),
  ]);
  updates.dispatchEvent(new Event('update'));
}

let queue = Promise.resolve();
let pending = 0;

function enqueue(task) {
  pending += 1;
  queue = queue.then(task).catch(reportError).finally(() => { pending -= 1; });
  return queue;
}

/** Polls now, also the paths that have rejected a token. */
export const refresh = () => enqueue(() => {
  if (!isOffline()) state.clusterError = null;
  state.overviewError = null;
  state.topError = null;
  return poll();
});

export function startPolling() {
  const tick = () => !document.hidden && pending === 0 && enqueue(poll);
  setInterval(tick, INTERVAL_MS);
  document.addEventListener('visibilitychange', tick);
  addEventListener('hashchange', tick);
  enqueue(poll);
}
