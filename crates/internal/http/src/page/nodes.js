// The table of nodes.

import { badge, h, svg, table } from './dom.js';
import { count, duration, latency, percent, rate, size } from './format.js';
import { consoleUrl } from './header.js';
import { isOffline, state } from './state.js';

// The Okabe-Ito palette, whose colors are distinguishable with any kind of color blindness.
const COLORS = ['#2186c4', '#e69f00', '#009e73', '#cc79a7', '#56b4e9', '#d55e00', '#b0a000', '#7f7f7f'];

/** A report that is older than this is from a node that has stopped responding. */
const MAX_AGE_MS = 3000;

export const isCurrent = (figures) => typeof figures?.age_ms === 'number' && figures.age_ms <= MAX_AGE_MS;

/** The color of a node in the ring and in charts. Colors repeat in large clusters. */
export const colorOf = (id) => COLORS[Math.max(state.cluster.nodes.findIndex((node) => node.id === id), 0) % COLORS.length];

export const swatch = (id) =>
  svg('svg', { class: 'swatch', viewBox: '0 0 10 10', 'aria-hidden': 'true' }, svg('rect', { width: 10, height: 10, rx: 3, fill: colorOf(id) }));

/** The level and the text of a node's state. */
function stateOf(node) {
  if (isOffline()) return node.id === state.cluster.node ? ['failing', 'not responding'] : ['unknown', 'unknown'];
  const change = node.membership === 'member' ? null : node.membership;
  if (node.state === 'down') {
    return ['failing', `down${node.silent_ms === null ? '' : ` for ${duration(node.silent_ms)}`}${change ? `, ${change}` : ''}`];
  }
  if (node.state === 'disputed') return ['failing', 'two processes'];
  if (change) return ['info', change];
  return node.state === 'recovering' ? ['degraded', 'rebuilding'] : ['ok', node.state];
}

/** The memory of the process against its limit, and how close its keys are to theirs, at which new keys are rejected. */
const memory = (it) => [
  it.max_memory_bytes ? `${size(it.memory_bytes)} of ${size(it.max_memory_bytes)}` : size(it.memory_bytes),
  it.max_key_memory_bytes && h('span', { class: 'note sub' }, `keys at ${percent(it.key_memory_bytes / it.max_key_memory_bytes)} of their limit`),
];

/** The columns with statistics. `isRate` marks those whose last value says nothing about a node that is down. */
const FIGURES = [
  { name: 'Keys', field: 'keys', show: (it) => count(it.keys - it.tombstones) },
  { name: 'Data', field: 'bytes', show: (it) => size(it.bytes) },
  { name: 'Disk free', field: 'disk_free_bytes', show: (it) => size(it.disk_free_bytes) },
  { name: 'Memory', field: 'memory_bytes', isRate: true, show: memory },
  { name: 'Requests/s', field: 'requests_per_s', isRate: true, show: (it) => rate(it.requests_per_s) },
  { name: 'p99', field: 'p99_us', isRate: true, show: (it) => (it.p99_us ? latency(it.p99_us) : 'idle') },
  { name: 'Hints held', field: 'hints', show: (it) => count(it.hints) },
  { name: 'Uptime', field: 'uptime_ms', isRate: true, show: (it) => duration(it.uptime_ms) },
  { name: 'Version', field: 'version', show: (it) => it.version },
];

function row(node, columns) {
  const figures = state.overview?.nodes.find(({ id }) => id === node.id) ?? {};
  const isStale = node.state === 'down' || !isCurrent(figures);
  const cell = ({ field, isRate, show }) => {
    return (figures[field] ?? null) === null || (isRate && isStale) ? '–' : show(figures);
  };
  const url = node.id !== state.cluster.node && node.state !== 'down' && consoleUrl(node);
  const name = [
    swatch(node.id), url ? h('a', { href: url, title: `Open the console of ${node.id}` }, node.id) : node.id,
    h('span', { class: 'note sub' }, [node.addr, node.zone, node.group && `group ${node.group}`].filter(Boolean).join(' · ')),
  ];
  const status = [
    badge(...stateOf(node)),
    isStale && figures.age_ms > MAX_AGE_MS && h('span', { class: 'note sub' }, 'last known figures'),
  ];
  return { id: node.id, isMuted: isStale || isOffline(), cells: [name, status, ...columns.map(cell)] };
}

export function nodeTable() {
  const columns = state.overview ? FIGURES : [];
  const nodes = [...state.cluster.nodes].sort((a, b) => (a.zone ?? '').localeCompare(b.zone ?? ''));
  // In a long table, the nodes that need attention come first.
  const isFine = (node) => node.state === 'up' && node.membership === 'member';
  if (nodes.length > COLORS.length) nodes.sort((a, b) => isFine(a) - isFine(b));
  return table([{ name: 'Node' }, { name: 'State' }, ...columns.map(({ name }) => ({ name, isNumber: true }))],
    nodes.map((node) => row(node, columns)));
}

/** The zones with their round trips, or `null` unless there are several. */
export function zoneTable() {
  const { node, summary } = state.cluster;
  if (!summary.zones?.length) return null;
  const cells = (zone) => [
    zone.name, zone.nodes.join(', '), zone.rtt_ms === null ? '–' : latency(zone.rtt_ms * 1000),
    zone.is_essential ? badge('degraded', 'some keys have no quorum') : badge('ok', 'requests continue'),
  ];
  return table([{ name: 'Zone' }, { name: 'Nodes' }, { name: `Round trip from ${node}`, isNumber: true }, { name: 'If it is lost' }],
    summary.zones.map((zone) => ({ id: zone.name, cells: cells(zone) })));
}

/** The replica groups, or `null` if there are none. */
export function groupTable() {
  const { groups } = state.cluster.summary;
  if (!groups) return null;
  return table([{ name: 'Group' }, { name: 'Nodes' }, { name: 'Share of the keys', isNumber: true }],
    groups.map(({ name, nodes, share }) => ({ id: name, cells: [name, nodes.join(', '), percent(share)] })));
}
