// The ring: which node is the first owner of each range, and where a key belongs.

import { getJson } from './api.js';
import { parseKey, percentEncode, showKey } from './bytes.js';
import { card, h, patch, svg } from './dom.js';
import { percent, plural } from './format.js';
import { colorOf, swatch } from './nodes.js';
import { keyUrl } from './router.js';
import { clusterSource, state, subscribe } from './state.js';

const [INNER, OUTER] = [68, 92];
const MAX_LEGEND_NODES = 24;

function point(radius, turn) {
  const angle = turn * 2 * Math.PI;
  return `${(100 + radius * Math.sin(angle)).toFixed(2)} ${(100 - radius * Math.cos(angle)).toFixed(2)}`;
}

function arc(from, to) {
  const large = to - from > 0.5 ? 1 : 0;
  return `M${point(OUTER, from)}A${OUTER} ${OUTER} 0 ${large} 1 ${point(OUTER, to)}`
    + `L${point(INNER, to)}A${INNER} ${INNER} 0 ${large} 0 ${point(INNER, from)}Z`;
}

function drawing({ arcs, nodes, n }, place) {
  const shapes = nodes.map(() => '');
  arcs.forEach(([from, [owner]], index) => {
    if (owner !== undefined) shapes[owner] += arc(from, arcs[index + 1]?.[0] ?? 1);
  });
  const opacity = { down: 0.15, recovering: 0.5 };
  return svg('svg', { class: 'ring', viewBox: '0 0 200 200', role: 'img', 'aria-label': 'The ring. The share of each node follows.' },
    nodes.map((node, index) =>
      svg('path', { d: shapes[index], fill: colorOf(node.id), opacity: opacity[node.state] }, svg('title', {}, node.id))),
    svg('text', { x: 100, y: 99, class: 'large' }, plural(nodes.length, 'node')),
    svg('text', { x: 100, y: 116 }, `${plural(n, 'replica')} per key`),
    place && svg('path', { class: 'marker', d: `M${point(INNER - 7, place.at)}L${point(OUTER + 7, place.at)}` }));
}

function share(node) {
  const next = state.overview?.nodes.find(({ id }) => id === node.id)?.next_share ?? null;
  return h('li', {}, swatch(node.id), `${node.id} `,
    h('span', { class: 'note' }, percent(node.share) + (next === null ? '' : ` → ${percent(next)}`)));
}

export function ringCard(signal) {
  const figure = h('div');
  const placement = h('p', { id: 'placement', class: 'note', role: 'status' });
  const input = h('input', { id: 'locate', placeholder: 'Find the owners of a key', 'aria-label': 'Find the owners of a key', autocomplete: 'off', spellcheck: 'false', oninput: locate });
  let place = null;
  let layout = null;

  function draw() {
    const { cluster } = state;
    if (!cluster?.arcs) return;
    patch(figure, drawing(cluster, place), h('ul', { class: 'legend' }, cluster.nodes.slice(0, MAX_LEGEND_NODES).map(share)));
    patch(placement, place
      ? [h('a', { href: keyUrl(place.key) }, showKey(place.key)), ` belongs to ${place.owners.join(', then ')}.`]
      : 'Colors show the first owner of each range.');
  }

  async function locate() {
    const key = parseKey(input.value);
    const [path, role] = clusterSource();
    const found = key && await getJson(`${path}?key=${percentEncode(key)}`, { role }).catch(() => null);
    if (key !== parseKey(input.value)) return;
    place = found ? { key, at: found.place.at, owners: found.place.owners.map((index) => found.nodes[index].id) } : null;
    draw();
  }

  subscribe(() => {
    if (place && layout !== state.cluster?.fingerprint) locate();
    layout = state.cluster?.fingerprint;
    draw();
  }, signal);
  return card('Ring', h('div', { class: 'body' }, figure, input, placement));
}
