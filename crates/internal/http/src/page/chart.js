// A line chart over time. The pointer or the arrow keys select a time, and a tooltip shows its values.

import { h, patch, svg } from './dom.js';
import { time } from './format.js';

const MARGIN = { top: 16, right: 8, bottom: 20, left: 52 };
const TICK_STEPS_MS = [15e3, 30e3, 60e3, 120e3, 300e3];
const MIN_TICK_GAP_PX = 84;
const MAX_TOOLTIP_ROWS = 10;

/** The smallest round number that is at least `value`, and whose half is round too. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * power >= value) * power;
}

function axes({ from, to }, { x, y, width, height, top }, format) {
  const step = TICK_STEPS_MS.find((ms) => x(from + ms) - x(from) >= MIN_TICK_GAP_PX) ?? TICK_STEPS_MS.at(-1);
  const times = [];
  for (let at = Math.ceil(from / step) * step; x(at) < width - 26; at += step) times.push(at);
  return [
    [0, top / 2, top].map((value) => [
      svg('line', { class: 'grid', x1: MARGIN.left, x2: width - MARGIN.right, y1: y(value), y2: y(value) }),
      svg('text', { x: MARGIN.left - 8, y: y(value) + 4, 'text-anchor': 'end' }, value ? format(value) : '0'),
    ]),
    times.filter((at) => at <= to).map((at) => svg('text', { x: x(at), y: height - 4, 'text-anchor': 'middle' }, time(at))),
  ];
}

/** The line is interrupted where samples are missing. */
function path(points, { x, y }, stepMs) {
  return points.map(({ at, value }, index) => {
    const position = `${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
    return index > 0 && at - points[index - 1].at < 2.5 * stepMs ? `L${position}` : `M${position}h0`;
  }).join('');
}

/** Draws a line for each event. Only the newest has a label, because labels could overlap; the tooltip shows the others. */
function events(marks, { x, y, width }) {
  const label = ({ at, text }) => svg('text', { class: 'event', x: x(at), y: 10, 'text-anchor': x(at) > width / 2 ? 'end' : 'start' }, text);
  return [
    marks.map(({ at }) => svg('line', { class: 'event', x1: x(at), x2: x(at), y1: MARGIN.top - 3, y2: y(0) })),
    marks.slice(-1).map(label),
  ];
}

/**
 * Returns `{ element, update }`. The y axis reaches at least `minTop`. `update` takes `{ series, marks, from, to, stepMs }`,
 * where a series is `{ name, color, points }`, a point `{ at, value }`, and a mark `{ at, text }`.
 */
export function lineChart(title, format, minTop) {
  const canvas = svg('svg', { 'aria-hidden': 'true' });
  const tooltip = h('div', { class: 'tooltip', role: 'status' });
  const plot = h('div', {
    class: 'plot', tabindex: 0, role: 'group', 'aria-label': `${title}. Use the arrow keys to read values.`,
    onpointermove: point, onpointerdown: point, onkeydown: step,
    onpointerleave: () => select(null), onblur: () => select(null), onfocus: () => select(selected ?? data?.to),
  }, canvas, tooltip);
  let data = null;
  let selected = null;

  function select(at) {
    if (!data) return;
    const { from, to, stepMs } = data;
    selected = at === null ? null : to - Math.round((to - Math.min(Math.max(at, from), to)) / stepMs) * stepMs;
    draw();
  }

  function point(event) {
    const { left, width } = plot.getBoundingClientRect();
    const fraction = (event.clientX - left - MARGIN.left) / (width - MARGIN.left - MARGIN.right);
    select(data && data.from + fraction * (data.to - data.from));
  }

  function step(event) {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!direction || !data) return;
    event.preventDefault();
    select((selected ?? data.to) + direction * data.stepMs);
  }

  function draw() {
    const { clientWidth: width, clientHeight: height } = plot;
    if (!data || width === 0) return;
    const { from, to, stepMs } = data;
    const series = data.series.map((it) => ({ ...it, points: it.points.filter(({ at, value }) => at >= from && value !== null) }));
    const marks = data.marks.filter(({ at }) => at >= from);
    const top = roundUp(Math.max(minTop, ...series.map(({ points }) => Math.max(...points.map(({ value }) => value)))));
    const x = (at) => MARGIN.left + ((at - from) / (to - from)) * (width - MARGIN.left - MARGIN.right);
    const y = (value) => MARGIN.top + (1 - value / top) * (height - MARGIN.top - MARGIN.bottom);
    const scale = { x, y, width, height, top };

    const isSelected = ({ at }) => selected !== null && Math.abs(at - selected) <= stepMs / 2;
    const values = series.flatMap((it) => it.points.filter(isSelected).slice(-1).map(({ value }) => ({ ...it, value })));
    patch(canvas,
      axes(data, scale, format),
      events(marks, scale),
      series.map(({ color, points }) => svg('path', { class: 'line', stroke: color, d: path(points, scale, stepMs) })),
      selected !== null && svg('line', { class: 'cursor', x1: x(selected), x2: x(selected), y1: MARGIN.top, y2: y(0) }),
      values.map(({ color, value }) => svg('circle', { cx: x(selected), cy: y(value), r: 3.5, fill: color })));

    values.sort((a, b) => b.value - a.value);
    patch(tooltip, selected !== null && [
      h('strong', {}, time(selected)),
      values.slice(0, MAX_TOOLTIP_ROWS).map(({ name, value }) => h('div', {}, h('span', {}, `${name} `), format(value))),
      values.length === 0 && h('div', {}, 'No data'),
      marks.filter(isSelected).map(({ text }) => h('div', { class: 'text-degraded' }, text)),
    ]);
    if (selected !== null) {
      const left = x(selected) > width / 2 ? x(selected) - tooltip.offsetWidth - 10 : x(selected) + 10;
      tooltip.style.left = `${left}px`;
    }
  }

  new ResizeObserver(draw).observe(plot);
  return {
    element: h('figure', {}, h('figcaption', {}, title), plot),
    update(next) {
      if (selected === data?.to) selected = next.to;
      data = next;
      if (selected !== null && selected < data.from) selected = null;
      draw();
    },
  };
}
