// The keys and clients that cause the most load, as `quorate top` shows them.

import { parseKey } from './bytes.js';
import { databasePrefix } from './database.js';
import { badge, card, h, notice, patch, table } from './dom.js';
import { latency, rate, size } from './format.js';
import { keyUrl } from './router.js';
import { needsToken, state, subscribe } from './state.js';

const HEX_ESCAPES = { '\\': '\\x5c', t: '\\x09', n: '\\x0a', r: '\\x0d' };

function keyCell({ key, db }) {
  if (key === null) return h('span', { class: 'note' }, '–');
  const stored = databasePrefix(db) + parseKey(key.replace(/\\([\\tnr])/g, (_, char) => HEX_ESCAPES[char]));
  return [h('a', { class: 'wrap', href: keyUrl(stored) }, key), db > 0 && [' ', badge('info', `database ${db}`)]];
}

const clientCell = ({ name, addr, token }) =>
  [name && `${name} `, h('span', { class: name && 'note' }, addr, token && ` · token ${token}`)];

/** The field, title, first column, its cell, second column, and its format of each list. */
const LISTS = [
  ['hot_keys', 'Hottest keys', 'Key', keyCell, 'Requests/s', rate],
  ['contended_keys', 'Most contended keys', 'Key', keyCell, 'Lock waits/s', rate],
  ['large_keys', 'Largest keys in use', 'Key', keyCell, 'Size', size],
  ['slow_requests', 'Slowest request of each command', 'Key', keyCell, 'Time', latency],
  ['clients', 'Busiest clients', 'Name', ({ client }) => client.name ?? '(unnamed)', 'Requests/s', rate],
  ['tokens', 'Busiest tokens', 'Name', ({ client }) => client.token, 'Requests/s', rate],
];

function list([field, title, name, nameCell, amount, format]) {
  const columns = [{ name }, { name: amount, isNumber: true }, { name: 'Command' }, { name: 'Client' }];
  const rows = state.top[field].map((it) => ({ cells: [nameCell(it), format(it.amount), it.command, clientCell(it.client)] }));
  return rows.length > 0 && card(title, h('div', { id: field }, table(columns, rows)));
}

function problem(error) {
  if (needsToken(error)) return notice('info', 'Choose Tokens and enter an operator token. A monitoring token shows no key names.');
  if (error.status === 404) return notice('info', 'This view is not served at this address. Open the console at a node\'s admin_addr.');
  return notice('degraded', `The figures could not be updated: ${error.message}.`);
}

export function topView(_, signal) {
  const lists = h('div', { class: 'stack live' });
  subscribe(() => {
    const { top, topError } = state;
    patch(lists,
      topError && problem(topError),
      top?.missing_nodes.length > 0 && notice('degraded', `No figures from ${top.missing_nodes.join(', ')}.`),
      top && h('p', { class: 'note' }, `${rate(top.requests_per_s)} requests per second on ${top.nodes.join(', ')}, estimated from samples of the last 10 s.`),
      top && LISTS.map(list));
  }, signal);
  return [h('div', { class: 'title' }, h('h1', {}, 'Top')), lists];
}
