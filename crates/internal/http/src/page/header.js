// What every view shows: the serving node, the cluster's health, and links to the other nodes if this one fails.

import { byId, h, notice, patch } from './dom.js';
import { time } from './format.js';
import { isOffline, state, subscribe } from './state.js';

/** The URL of the current view on another node. It uses the admin address if this page gets its statistics from one. */
export function consoleUrl(node) {
  const addr = state.overview?.nodes.find(({ id }) => id === node.id)?.admin_addr ?? node.addr;
  return addr && `${location.protocol}//${addr}/ui${location.hash}`;
}

function offlineNotice() {
  const { cluster, updatedMs } = state;
  if (!cluster) return notice('failing', 'The node that served this page is not responding.');
  const others = cluster.nodes.filter((node) => node.id !== cluster.node && node.addr);
  others.sort((a, b) => (a.state === 'down') - (b.state === 'down'));
  return notice('failing',
    h('p', {}, h('strong', {}, `${cluster.node}, which serves this page, is not responding.`),
      ` What you see is from ${time(updatedMs)}. Retrying.`),
    others.length > 0 && h('p', { class: 'actions' }, 'Continue on another node:',
      others.slice(0, 8).map((node) => h('a', { class: 'button', href: consoleUrl(node) }, node.id))));
}

export function mountHeader() {
  subscribe(() => {
    const { cluster } = state;
    const level = isOffline() ? 'failing' : cluster?.summary.level;
    const health = isOffline() ? 'Not responding' : { ok: 'Healthy', degraded: 'Degraded', failing: 'Failing' }[level];
    document.body.classList.toggle('offline', isOffline());
    document.title = level && level !== 'ok' ? `${health} · Quorate` : 'Quorate';
    patch(byId('offline'), isOffline() && offlineNotice());
    patch(byId('served'), cluster && [h('span', { class: `dot ${level}` }), health, h('span', { class: 'via' }, ` · via ${cluster.node}`)]);
  });
}
