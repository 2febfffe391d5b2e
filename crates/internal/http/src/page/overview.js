// The overview: the cluster's health, its totals, the progress of a layout change, its nodes and its traffic.

import { card, h, notice, patch } from './dom.js';
import { count, dateTime, duration, latency, percent, plural, rate, size } from './format.js';
import { groupTable, nodeTable, zoneTable } from './nodes.js';
import { ringCard } from './ring.js';
import { isOffline, needsToken, state, subscribe } from './state.js';
import { trafficCharts } from './traffic.js';

function headline() {
  const { cluster, clusterError } = state;
  if (isOffline()) return ['failing', `The state of the cluster is unknown, because ${cluster?.node ?? 'this node'} is not responding.`];
  if (needsToken(clusterError)) return ['unknown', 'Enter a client token or an operator token to see this cluster.'];
  if (clusterError) return ['failing', `${clusterError.message}.`];
  if (!cluster) return ['unknown', 'Loading…'];
  // The figures in the full text would contradict those below it, which are newer and cover all nodes.
  const form = state.overview?.totals ? 'brief' : 'text';
  const { level, text, health, change } = cluster.summary;
  return [level, health?.[form] ?? text, change?.[form]];
}

function archive({ complete_s: completeS, behind_s: behindS }) {
  const zone = new Intl.DateTimeFormat('en', { timeZoneName: 'short' }).formatToParts(completeS * 1000).find(({ type }) => type === 'timeZoneName');
  const age = isOffline() ? '' : ` (${duration(behindS * 1000)} ago)`;
  return h('p', { id: 'archive' }, `The archive is complete up to ${dateTime(completeS * 1000)} ${zone.value}${age}.`);
}

function summary() {
  const { cluster } = state;
  const [level, sentence, details] = headline();
  return h('div', { class: `summary ${level}` },
    h('h1', { id: 'sentence' }, sentence),
    details && h('p', {}, details),
    cluster?.summary.zone_loss && h('p', {}, cluster.summary.zone_loss),
    cluster?.summary.archive && archive(cluster.summary.archive),
    ...[...new Set((cluster?.summary.warnings ?? []).map(({ text }) => text))].map((text) => h('p', { role: 'alert' }, text)),
    cluster && h('p', { class: 'note' },
      `Replication factor ${cluster.n} · read quorum ${cluster.r} · write quorum ${cluster.w} · layout epoch ${cluster.epoch}`));
}

function totals() {
  const { cluster, overview } = state;
  if (!cluster || !overview?.totals) return null;
  const { totals: all } = overview;
  const tile = (name, value, note, level) =>
    h('div', { class: 'tile' }, h('dt', {}, name), h('dd', { class: level && `text-${level}` }, value), h('dd', { class: 'note' }, note));
  const down = cluster.nodes.filter((node) => node.state === 'down').length;
  const reporting = all.nodes < overview.nodes.length ? ` on ${plural(all.nodes, 'node')}` : '';
  return h('dl', { class: 'tiles live' },
    isOffline()
      ? tile('Nodes up', `? / ${cluster.nodes.length}`, 'unknown')
      : tile('Nodes up', `${cluster.nodes.length - down} / ${cluster.nodes.length}`, down ? `${down} down` : 'none down', down > 0 && 'failing'),
    tile('Keys', all.distinct_keys === null ? 'unknown' : count(all.distinct_keys), 'distinct, estimated'),
    tile('Data', size(all.bytes), `${size(all.disk_free_bytes)} free${reporting}`),
    tile('Requests/s', rate(all.requests_per_s), `${rate(all.failed_per_s)} failed`, all.failed_per_s > 0 && 'failing'),
    tile('p99 latency', all.p99_us ? latency(all.p99_us) : 'idle', all.p99_us ? 'on the slowest node' : 'no requests'),
    tile('Pending hints', count(all.hints), 'writes to hand off', all.hints > 0 && 'degraded'));
}

function transfer({ node, total_bytes: total, left_bytes: left, bytes_per_s: speed, left_ms: leftMs }) {
  const done = total ? (total - left) / total : 1;
  const details = left === 0 ? ['verifying'] : [speed && `${size(speed)}/s`, leftMs >= 1000 && `about ${duration(leftMs)} left`];
  return h('div', { class: 'transfer', 'data-id': node },
    h('p', {}, h('strong', {}, `${node}: ${percent(done)}`),
      h('span', { class: 'note' }, [`${size(total - left)} of about ${size(total)}`, ...details].filter(Boolean).join(' · '))),
    h('progress', { max: 1, value: done, 'aria-label': `Data received by ${node}` }));
}

function layoutChange() {
  const { cluster, overview } = state;
  if (isOffline()) return null;
  if (cluster?.changing) {
    const transfers = overview?.change?.transfers ?? [];
    return card('Layout change', h('div', { id: 'change', class: 'body' },
      transfers.length ? transfers.map(transfer) : h('progress', { 'aria-label': 'Layout change in progress' })));
  }
  const ready = overview?.ready_to_join ?? [];
  return ready.length > 0 && notice('info', `Ready to join: ${ready.join(', ')}. Start the change with `,
    h('code', {}, `quorate layout change --add ${ready.join(',')}`), '.');
}

function missingStatistics() {
  const error = state.overviewError;
  if (!error || !state.cluster || isOffline()) return null;
  if (error.status === 404) return notice('info', 'Statistics are not served at this address. Open the console at a node\'s admin_addr to see them.');
  if (needsToken(error)) return notice('info', 'To see statistics, choose Tokens and enter a monitoring or an operator token.');
  return notice('degraded', `Statistics could not be updated: ${error.message}.`);
}

export function overviewView(_, signal) {
  const top = h('div', { class: 'stack' });
  const nodes = h('div', { id: 'nodes' });
  const details = h('div', { class: 'stack' },
    card('Nodes', nodes), h('div', { class: 'split live' }, trafficCharts(signal), ringCard(signal)));
  subscribe(() => {
    patch(top, summary(), missingStatistics(), totals(), layoutChange());
    details.hidden = !state.cluster;
    patch(nodes, state.cluster && nodeTable(), state.cluster && zoneTable(), state.cluster && groupTable());
  }, signal);
  return [top, details];
}
