// A table that shows one view of `/collections/page`, a page at a time.

import { exchange, explainRead, parseJson } from './api.js';
import { percentEncode } from './bytes.js';
import { h, notice, patch } from './dom.js';

export const PAGE_ROWS = 50;

/** Reads a page, with fewer rows if they are too large for one reply. */
async function readPage(query, cursor, limit) {
  try {
    const start = cursor === null ? '' : `&cursor=${percentEncode(cursor)}`;
    const request = await exchange(`/collections/page?${query}${start}&limit=${limit}`);
    return { ...parseJson(request.data), request, limit, readMs: Date.now() };
  } catch (error) {
    if (limit === 1 || error.problem?.reason !== 'command_failed') throw error;
    return readPage(query, cursor, Math.ceil(limit / 8));
  }
}

function explain(error) {
  // Behind a load balancer, the page and this request can reach nodes of different releases.
  return error.status === 404 ? 'This node cannot show collections until it is upgraded.' : explainRead(error);
}

/** A button that runs one of a pager's actions. It stays focusable when disabled, so that paging by keyboard keeps its place. */
export const actionButton = (text, action, { isDisabled, ...attributes } = {}) =>
  h('button', { type: 'button', 'data-action': action, 'aria-disabled': isDisabled && 'true', ...attributes }, text);

/**
 * Creates the table and its buttons.
 *
 * - `query` selects the key and the view.
 * - A column is `{ name, kind, cell }`. `cell(row, ageMs)` gets the age of the page, and `kind` is a class.
 * - `orders`, if the view has two, lists them as `[label, isReversed]`, the default first.
 * - `summary(page)` is shown above the table, and `empty` instead of a first page without rows.
 * - `maxRows()` is the size of a page, and `isCurrent(row)` highlights a row.
 * - `actions` has functions of a row, for the `actionButton`s in cells.
 * - `onPage(page)` is called before a page is shown.
 */
export function pager({ id, label, query, columns, orders, summary, empty, maxRows = () => PAGE_ROWS, isCurrent, actions, onPage }) {
  const element = h('div', { id, class: 'pager', onclick });
  let isReversed = orders?.[0][1] ?? false;
  /** The `{ cursor, limit }` of each page that has led to the last one, which is the current one. */
  let trail = [{ cursor: null }];
  let page = null;
  let error = null;
  let isStale = true;
  let isMoving = false;
  let requests = 0;

  /** The rows of a busy queue change every second, which would close an element while the user reads it. */
  const isPaused = () => element.querySelector('details[open]') !== null;

  function rowsView() {
    if (page.rows.length === 0) return h('p', { class: 'empty' }, trail.at(-1).cursor === null ? empty : 'There is nothing at this position now.');
    const ageMs = Date.now() - page.readMs;
    const row = (it) => h('tr', { 'aria-current': isCurrent?.(it) && 'true' }, columns.map(({ kind, cell }) => h('td', { class: kind }, cell(it, ageMs))));
    return h('div', { class: 'collection', tabindex: 0, role: 'group', 'aria-label': label }, h('table', {},
      h('thead', {}, h('tr', {}, columns.map(({ name, kind }) => h('th', { scope: 'col', class: kind }, name)))),
      h('tbody', {}, page.rows.map(row))));
  }

  function toolbar() {
    const isFirst = trail.length === 1;
    const order = ([text, reverses]) => actionButton(text, reverses ? 'reverse' : 'forward', { 'aria-pressed': String(reverses === isReversed) });
    return h('div', { class: 'toolbar' },
      h('div', { class: 'note' }, page && summary(page), isStale && isPaused() && ' · paused while an element is open'),
      orders && h('div', { class: 'segments', role: 'group', 'aria-label': 'Order' }, orders.map(order)),
      (!isFirst || page?.next) && h('div', { class: 'actions' },
        actionButton('First', 'first', { isDisabled: isFirst }),
        actionButton('Previous', 'previous', { isDisabled: isFirst }),
        actionButton('Next', 'next', { isDisabled: !page?.next })));
  }

  function render() {
    if (isPaused()) patch(element.firstChild, ...toolbar().childNodes);
    else if (error) patch(element, toolbar(), notice('failing', h('p', {}, explain(error)), actionButton('Try again', 'retry')));
    else patch(element, toolbar(), page ? rowsView() : h('p', { class: 'empty' }, 'Loading…'));
  }

  async function load() {
    const request = ++requests;
    const position = trail.at(-1);
    const limit = Math.min(position.limit ?? PAGE_ROWS, maxRows());
    isStale = false;
    const result = await readPage(isReversed ? `${query}&reverse=true` : query, position.cursor, limit).catch((failure) => failure);
    if (request !== requests) return;
    if (isMoving) {
      element.querySelectorAll('details[open]').forEach((it) => it.removeAttribute('open'));
      element.querySelector('.collection')?.scrollTo(0, 0);
      isMoving = false;
    }
    if (isPaused()) {
      isStale = true;
    } else if (result instanceof Error) {
      [page, error] = [null, result];
    } else {
      [page, error] = [result, null];
      // Otherwise every update would repeat the read that was too large.
      if (page.limit < limit) position.limit = page.limit;
      onPage?.(page);
    }
    render();
  }

  function moveTo(positions) {
    trail = positions;
    isMoving = true;
    return load();
  }

  /** Shows the first page in an order, or the page that starts at `cursor`. */
  function start(reverses, cursor) {
    isReversed = reverses;
    return moveTo([{ cursor: null }, ...(cursor ? [{ cursor }] : [])]);
  }

  const moves = {
    forward: () => start(false),
    reverse: () => start(true),
    first: () => start(isReversed),
    previous: () => moveTo(trail.slice(0, Math.max(trail.length - 1, 1))),
    // Until the page has arrived, `next` is still that of the previous one.
    next: () => isMoving || moveTo([...trail, { cursor: page.next }]),
    retry: load,
  };

  // `patch` keeps no listeners of new elements, so one listener serves all buttons.
  function onclick({ target }) {
    const action = target.closest('button:not([aria-disabled])')?.dataset.action;
    if (action) (moves[action] ?? actions[action])(page?.rows[target.closest('tr')?.sectionRowIndex]);
  }

  /** Reads the page again if the collection has changed, or if the last read has failed. */
  async function update() {
    if ((isStale || error) && !isPaused() && !isMoving) await load();
    else render();
  }

  render();
  return {
    element,
    start,
    update,
    render,
    markStale: () => { isStale = true; },
    /** Lets idle times advance, and catches up after a pause. */
    tick: () => (error ? render() : update()),
    /** Forgets the position and the rows, but not the order. */
    rewind() {
      requests += 1;
      [trail, page, error, isMoving] = [[{ cursor: null }], null, null, false];
      element.replaceChildren();
      render();
    },
  };
}
