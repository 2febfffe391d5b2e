// The owners of a key, and the version that each of them has.

import { explainRead, getJson } from './api.js';
import { percentEncode } from './bytes.js';
import { badge, h, patch } from './dom.js';
import { plural } from './format.js';
import { state, subscribe } from './state.js';

const LEVELS = { current: 'ok', stale: 'degraded', unreachable: 'failing' };

function item({ node, state: status, version, deleted, sibling_count: siblings }) {
  const note = status !== 'unreachable' && (!version ? 'no record' : (deleted && 'tombstone') || (siblings > 1 && plural(siblings, 'sibling')));
  return h('li', { 'data-id': node },
    h('strong', {}, node), h('span', { class: 'note' }, note), badge(LEVELS[status], status), version && h('code', { class: 'note' }, version));
}

/** Returns `{ element, reload }`. It also reloads itself when a node changes its state, and while a replica is catching up. */
export function replicaList(key, signal) {
  const element = h('div', { id: 'replicas', class: 'live' });
  let isSettled = true;
  let nodeStates = null;
  let requests = 0;

  async function reload() {
    const request = ++requests;
    isSettled = true;
    try {
      const { replicas, nodes } = await getJson(`/cluster?key=${percentEncode(key)}&replicas=true`);
      if (request !== requests) return;
      const isDown = (id) => nodes.some((node) => node.id === id && node.state === 'down');
      isSettled = replicas.every((replica) => replica.state === 'current' || isDown(replica.node));
      patch(element, h('ul', { class: 'replicas' }, replicas.map(item)));
    } catch (error) {
      if (request === requests) patch(element, h('p', { class: 'empty' }, explainRead(error)));
    }
  }

  subscribe(() => {
    const states = state.cluster && [state.cluster.epoch, ...state.cluster.nodes.map((node) => node.state)].join();
    if (!isSettled || (nodeStates && states !== nodeStates)) reload();
    nodeStates = states;
  }, signal);
  return { element, reload };
}
