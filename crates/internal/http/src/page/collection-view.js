// Shows a Redis collection of any size in pages, and the consumer groups of a stream.

import { percentEncode, showKey } from './bytes.js';
import { PAGE_ROWS, actionButton, pager } from './collection-pager.js';
import { badge, fill, h } from './dom.js';
import { bytesOf, elementView } from './element.js';
import { count, dateTime, duration } from './format.js';
import { valueView } from './value-view.js';

/** A page has fewer rows if its elements would exceed this size. The node reads them whole, although it sends only their start. */
const PAGE_BYTES = 1024 * 1024;

const counted = (number, one, many) => `${count(number)} ${number === 1 ? one : many}`;
const nameOf = (string) => showKey(bytesOf(string));

const text = (name, field) => ({ name, cell: (row) => elementView(row[field]) });
const number = (name, field) => ({ name, kind: 'number', cell: (row) => count(row[field]) });
const idle = { name: 'Idle', kind: 'number', cell: (row, ageMs) => duration(row.idle + ageMs) };

/** An id usually starts with the time of its entry, but a client can choose any number. */
function timeOf(id) {
  const ms = Number(id.split('-')[0]);
  return ms >= 1e12 && ms < 1e13 && h('span', { class: 'note sub' }, dateTime(ms));
}

function fieldsView({ fields, field_count: total }) {
  return [
    fields.map(({ field, value }) => h('div', { class: 'field' }, elementView(field), elementView(value))),
    total > fields.length && h('p', { class: 'note' }, `and ${counted(total - fields.length, 'more field', 'more fields')}`),
  ];
}

function lagView({ lag }) {
  if (lag === null) return h('span', { class: 'note', title: 'Entries were deleted, or the position of the group was set' }, 'unknown');
  return lag > 0 ? badge('degraded', count(lag)) : count(lag);
}

const VIEWS = {
  list: {
    nouns: ['element', 'elements'],
    orders: [['Head first', false], ['Tail first', true]],
    columns: [number('Index', 'index'), text('Element', 'element')],
  },
  zset: {
    nouns: ['member', 'members'],
    orders: [['Highest first', true], ['Lowest first', false]],
    columns: [number('Rank', 'index'), { name: 'Score', kind: 'number', cell: (row) => String(row.score) }, text('Member', 'member')],
  },
  hash: { nouns: ['field', 'fields'], columns: [text('Field', 'field'), text('Value', 'value')] },
  set: { nouns: ['member', 'members'], columns: [text('Member', 'member')] },
  stream: {
    nouns: ['entry', 'entries'],
    orders: [['Oldest first', false], ['Newest first', true]],
    columns: [{ name: 'ID', kind: 'narrow', cell: ({ id }) => [id, timeOf(id)] }, { name: 'Fields', cell: fieldsView }],
  },
};

const heading = (title) => () => h('h3', {}, title);

/** The consumers and the pending entries of the group with this name. */
function groupPagers(keyQuery, name, showEntries) {
  const query = (view) => `${keyQuery}&view=${view}&group=${percentEncode(bytesOf(name))}`;
  return [
    pager({
      id: 'consumers', label: 'Consumers', query: query('consumers'), summary: heading(`Consumers of ${nameOf(name)}`),
      empty: 'This group has no consumers.',
      columns: [text('Consumer', 'name'), number('Pending', 'pending'), idle],
    }),
    pager({
      id: 'pending', label: 'Pending entries', query: query('pending'), summary: heading(`Pending entries of ${nameOf(name)}`),
      empty: 'No entry is waiting for an acknowledgement.',
      columns: [
        { name: 'ID', kind: 'narrow', cell: ({ id }) => actionButton(id, 'entry', { class: 'quiet', title: 'Show the entries from this one' }) },
        text('Consumer', 'consumer'), idle, number('Deliveries', 'deliveries'),
      ],
      actions: { entry: ({ id }) => showEntries(id) },
    }),
  ];
}

/** The groups of a stream, with the details of the selected one. `showEntries(cursor)` moves the table of entries. */
function groupsView(keyQuery, showEntries) {
  const details = h('div', { class: 'pages', hidden: true });
  let selected = null;
  const isSelected = ({ name }) => selected?.name === bytesOf(name);

  function select(group) {
    selected = group && { name: bytesOf(group.name), pagers: groupPagers(keyQuery, group.name, showEntries) };
    details.hidden = !selected;
    fill(details, selected?.pagers.map((it) => it.element));
    selected?.pagers.forEach((it) => it.update());
    groups.render();
  }

  const lastDelivered = (row) => actionButton(row.last_delivered_id, 'undelivered', { class: 'quiet', title: 'Show the entries after this one' });
  const groups = pager({
    id: 'groups', label: 'Consumer groups', query: `${keyQuery}&view=groups`, summary: heading('Consumer groups'),
    empty: 'This stream has no consumer groups.',
    columns: [
      { name: 'Group', cell: ({ name }) => actionButton(nameOf(name) || '(empty)', 'select', { class: 'quiet', title: 'Show its consumers and pending entries' }) },
      { name: 'Lag', kind: 'number', cell: lagView }, number('Pending', 'pending'), number('Consumers', 'consumers'),
      { name: 'Last delivered', kind: 'narrow', cell: lastDelivered },
    ],
    isCurrent: isSelected,
    actions: { select, undelivered: (row) => showEntries(`(${row.last_delivered_id}`) },
    onPage: ({ rows }) => rows.some(isSelected) || select(rows[0]),
  });
  return { elements: [groups.element, details], pagers: () => [groups, ...selected?.pagers ?? []] };
}

/**
 * Creates the pages for a `view` of `/collections/page`. `onRequest` gets the result of `exchange` for each page of elements.
 *
 * Call `setValue` with each new result of `readKey`, then `update` to read the pages. `tick` and `rewind` are those of a `pager`.
 */
export function collectionView(key, view, onRequest) {
  const keyQuery = `key=${percentEncode(key)}`;
  const { nouns, ...options } = VIEWS[view];
  let value = null;

  const elements = pager({
    id: 'elements', label: 'Elements', query: `${keyQuery}&view=${view}`, ...options,
    summary: ({ length, rows }) => [h('strong', {}, counted(length, ...nouns)), rows.length < length && `, ${count(rows.length)} on this page`],
    empty: `There are no ${nouns[1]}.`,
    maxRows: () => (value.data ? PAGE_ROWS : Math.max(Math.floor(PAGE_BYTES * value.elements / value.size), 1)),
    onPage: ({ request }) => onRequest(request),
  });

  async function showEntries(cursor) {
    await elements.start(false, cursor);
    elements.element.querySelector('.collection')?.focus();
  }

  const groups = view === 'stream' ? groupsView(keyQuery, showEntries) : null;
  const pagers = () => [elements, ...groups?.pagers() ?? []];

  // A small collection is also one value, which can be downloaded, and shown when its pages cannot be read.
  const preference = { format: 'Hex' };
  const storedBody = h('div');
  const stored = h('details', { class: 'stored', ontoggle: renderStored }, h('summary', {}, 'Stored value'), storedBody);

  function renderStored() {
    stored.hidden = !value.data;
    fill(storedBody, stored.open && value.data && valueView(key, value, preference));
  }

  return {
    view,
    element: h('div', { class: 'pages' }, groups?.elements, elements.element, stored),
    setValue(next) {
      value = next;
      pagers().forEach((it) => it.markStale());
      renderStored();
    },
    update: () => Promise.all(pagers().map((it) => it.update())),
    tick: () => pagers().forEach((it) => it.tick()),
    rewind: () => pagers().forEach((it) => it.rewind()),
  };
}
