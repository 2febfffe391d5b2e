// The charts of each node's requests.
//
// The serving node has its own last ten minutes. The lines of the other nodes are recorded here, while the overview is open.

import { lineChart } from './chart.js';
import { h, patch } from './dom.js';
import { latency, rate } from './format.js';
import { colorOf, isCurrent, swatch } from './nodes.js';
import { state, subscribe } from './state.js';

const [MIN_WINDOW_MS, MAX_WINDOW_MS] = [60e3, 600e3];

/** The samples of the other nodes, by id. A sample is `{ at, requests, failed, p99 }`. */
const recorded = new Map();

function record({ nodes: [, ...peers], history: { last_unix_ms: at } }) {
  for (const node of peers.filter((it) => at && isCurrent(it) && it.requests_per_s !== null)) {
    const earlier = (recorded.get(node.id) ?? []).filter((sample) => sample.at < at && sample.at > at - MAX_WINDOW_MS);
    recorded.set(node.id, [...earlier, { at, requests: node.requests_per_s, failed: node.failed_per_s, p99: node.p99_us || null }]);
  }
}

function ownSamples({ requests, failed, p99_us: p99, last_unix_ms: last, every_ms: every }) {
  return requests.map((_, index) => ({
    at: last - (requests.length - 1 - index) * every,
    requests: requests[index] / (every / 1e3),
    failed: failed[index] / (every / 1e3),
    p99: p99[index] || null,
  }));
}

export function trafficCharts(signal) {
  const charts = Object.entries({
    requests: lineChart('Requests per second', rate, 2),
    p99: lineChart('p99 latency', latency, 1000),
    failed: lineChart('Failed requests per second', rate, 2),
  });
  const legend = h('ul', { class: 'legend' });
  const element = h('section', { id: 'traffic', class: 'card' },
    h('div', { class: 'card-head' }, h('h2', {}, 'Traffic'), legend),
    h('div', { class: 'body charts' }, charts.map(([, chart]) => chart.element)));

  subscribe(() => {
    const { cluster, overview } = state;
    element.hidden = !cluster || !overview?.history;
    if (element.hidden) return;
    record(overview);
    const { history } = overview;
    const samplesOf = (id) => (id === cluster.node ? ownSamples(history) : recorded.get(id) ?? []);
    const to = history.last_unix_ms || Date.now();
    const from = to - Math.min(Math.max(history.requests.length * history.every_ms, MIN_WINDOW_MS), MAX_WINDOW_MS);
    const marks = history.marks.map((mark) => ({ at: mark.unix_ms, text: mark.state === 'recovering' ? `${mark.node} is rebuilding` : mark.text }));
    patch(legend, cluster.nodes.slice(0, 8).map(({ id }) => h('li', {}, swatch(id), id)));
    for (const [field, chart] of charts) {
      const series = cluster.nodes.map(({ id }) => ({
        name: id,
        color: colorOf(id),
        points: samplesOf(id).map((sample) => ({ at: sample.at, value: sample[field] })),
      }));
      chart.update({ series, marks, from, to, stepMs: history.every_ms });
    }
  }, signal);
  return element;
}
