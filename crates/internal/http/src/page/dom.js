// Creates and updates elements. Strings always become text nodes, so keys and values are never parsed as HTML.

const SVG_NAMESPACE = 'http://www.w3.org/2000/svg';

export const byId = (id) => document.getElementById(id);

const isPresent = (value) => value !== null && value !== undefined && value !== false;
const flatten = (children) => children.flat(Infinity).filter(isPresent);

function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(name.replace(/^on/, ''), value);
    else if (isPresent(value)) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...flatten(children));
  return element;
}

/** Creates an HTML element. Attributes and children that are `null`, `undefined` or `false` are left out. */
export const h = (name, attributes = {}, ...children) => build(document.createElement(name), attributes, children);

/** Creates an SVG element, with the arguments of `h`. */
export const svg = (name, attributes = {}, ...children) =>
  build(document.createElementNS(SVG_NAMESPACE, name), attributes, children);

/** Replaces the children of `parent`. */
export const fill = (parent, ...children) => parent.replaceChildren(...flatten(children));

/**
 * Updates the children of `parent` in place, which keeps the focus and the selection. The new children must not have event
 * listeners. An element with a `data-id` is only reused for the same id.
 */
export function patch(parent, ...children) {
  const wanted = flatten(children).map((child) => (child instanceof Node ? child : new Text(child)));
  const idOf = (node) => node.dataset?.id;
  const ids = new Set(wanted.map(idOf));
  for (const old of [...parent.childNodes]) {
    if (idOf(old) !== undefined && !ids.has(idOf(old))) old.remove();
  }
  wanted.forEach((next, index) => {
    const old = parent.childNodes[index];
    if (old?.nodeName === next.nodeName && idOf(old) === idOf(next)) patchNode(old, next);
    else parent.insertBefore(next, old ?? null);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function patchNode(old, next) {
  if (old.isEqualNode(next)) return;
  if (old instanceof Text) {
    old.data = next.data;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) old.setAttribute(name, value);
  patch(old, ...next.childNodes);
}

export const button = (text, onclick, attributes = {}) => h('button', { type: 'button', onclick, ...attributes }, text);

/** A colored label. `level` is `ok`, `info`, `degraded`, `failing` or `unknown`. */
export const badge = (level, text) => h('span', { class: `badge ${level}` }, text);

/** A message in a colored box, with the levels of `badge`. */
export const notice = (level, ...children) => h('div', { class: `notice ${level}` }, children);

export const card = (title, ...children) => h('section', { class: 'card' }, h('h2', {}, title), children);

/** A list of `[term, description]` pairs. */
export const facts = (pairs) =>
  h('dl', { class: 'facts' }, pairs.map(([term, text]) => h('div', {}, h('dt', {}, term), h('dd', {}, text))));

/**
 * A table that becomes a list of cards on narrow screens. A column is `{ name, isNumber }`, and a row `{ id, cells, isMuted }`.
 * The first cell is the row's header.
 */
export function table(columns, rows) {
  const kind = (column) => column.isNumber && 'number';
  const cell = (content, index) => (index === 0
    ? h('th', { scope: 'row' }, content)
    : h('td', { class: kind(columns[index]), 'data-label': columns[index].name }, content));
  return h('div', { class: 'scroll' }, h('table', { class: 'stacking' },
    h('thead', {}, h('tr', {}, columns.map((column) => h('th', { scope: 'col', class: kind(column) }, column.name)))),
    h('tbody', {}, rows.map((row) => h('tr', { 'data-id': row.id, class: row.isMuted && 'muted' }, row.cells.map(cell))))));
}
