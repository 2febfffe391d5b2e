// Polls the state of the cluster once per second while the tab is visible.

import { getJson, onTokenChange, tokens } from './api.js';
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
  /** Whether the node has rejected the client token. The other token may still load `cluster`. */
  isClientRejected: false,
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
  const token = tokens[role];
  const result = await getJson(path, { role, timeoutMs: TIMEOUT_MS }).catch((failure) => failure);
  // The response is for a token that was replaced or forgotten in the meantime.
  if (tokens[role] !== token) return;
  if (result instanceof Error) {
    state[`${name}Error`] = result;
    if (needsToken(result)) state[name] = null;
  } else {
    state[name] = result;
    state[`${name}Error`] = null;
    if (name === 'cluster') state.updatedMs = Date.now();
  }
}

/** The path and the role for the state of the cluster, which either token may see. */
export function clusterSource() {
  const hasClient = tokens.client && !state.isClientRejected;
  return tokens.monitor && state.overview && !hasClient ? ['/admin/cluster', 'monitor'] : ['/cluster', 'client'];
}

/** Loads `cluster`, with the other token if the first one is rejected. */
async function loadCluster(query) {
  const [path, role] = clusterSource();
  await load('cluster', path + query, role);
  if (!needsToken(state.clusterError)) return;
  if (role === 'client') state.isClientRejected = Boolean(tokens.client);
  else Object.assign(state, { overview: null, overviewError: state.clusterError });
  const [otherPath, otherRole] = clusterSource();
  if (otherRole === role) return;
  state.clusterError = null;
  await load('cluster', otherPath + query, otherRole);
}

async function poll() {
  if (tokens.monitor && !state.overview) await load('overview', '/admin/overview', 'monitor');
  const isOverview = currentRoute().name === 'overview';
  await Promise.all([
    loadCluster(isOverview ? '?ring=true' : ''),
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

/** Polls now. */
export const refresh = () => enqueue(poll);

// What one token was allowed to see, or was denied, does not apply to the next.
onTokenChange(() => {
  if (!isOffline()) state.clusterError = null;
  Object.assign(state, { cluster: null, overview: null, top: null, overviewError: null, topError: null, isClientRejected: false });
  updates.dispatchEvent(new Event('update'));
});

export function startPolling() {
  const tick = () => !document.hidden && pending === 0 && enqueue(poll);
  setInterval(tick, INTERVAL_MS);
  document.addEventListener('visibilitychange', tick);
  addEventListener('hashchange', tick);
  enqueue(poll);
}
