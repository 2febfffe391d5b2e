// Shows a value as a Redis collection, an image, JSON, text or hex.

import { UNTYPED } from './api.js';
import { hex, readableText, showKey, toByteString } from './bytes.js';
import { decodeCollection } from './collection.js';
import { button, fill, h } from './dom.js';
import { count, size } from './format.js';

const MAX_TEXT_CHARS = 256 * 1024;
const MAX_HEX_BYTES = 4096;
const MAX_ROWS = 1000;
const MAX_CELL_BYTES = 1024;
const MAX_INDENT = 32;

/** SVG is left out because it is a document. It is shown as text. */
const IMAGE_TYPE = /^image\/(png|jpeg|gif|webp|avif)(?=\s*(;|$))/i;

const block = (label, ...content) => h('pre', { tabindex: 0, role: 'group', 'aria-label': label }, content);
const truncated = (what) => h('p', { class: 'note' }, `Showing the first ${what}. Download the value to see all of it.`);

function textView(text) {
  if (text === '') return h('p', { class: 'empty' }, 'The value is empty.');
  return [block('Value as text', text.slice(0, MAX_TEXT_CHARS)), text.length > MAX_TEXT_CHARS && truncated(`${count(MAX_TEXT_CHARS)} characters`)];
}

function isJson(text) {
  try {
    return text.length <= MAX_TEXT_CHARS && typeof JSON.parse(text) === 'object';
  } catch {
    return false;
  }
}

/** Indents the tokens of the text itself, because `JSON.parse` rounds large numbers and drops repeated fields. */
function jsonView(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g);
  const output = block('Value as JSON');
  let depth = 0;
  const newline = (change) => `\n${'  '.repeat(Math.min(depth += change, MAX_INDENT))}`;
  tokens.forEach((token, index) => {
    if (token === '{' || token === '[') output.append(token + newline(1));
    else if (token === '}' || token === ']') output.append(newline(-1) + token);
    else if (token === ',') output.append(token + newline(0));
    else if (token === ':') output.append(': ');
    else if (tokens[index + 1] === ':') output.append(h('span', { class: 'json-name' }, token));
    else output.append(h('span', { class: token.startsWith('"') ? 'json-string' : 'json-literal' }, token));
  });
  return output;
}

function hexView(data) {
  const lines = [];
  for (let at = 0; at < Math.min(data.length, MAX_HEX_BYTES); at += 16) {
    const row = data.subarray(at, at + 16);
    const printable = toByteString(row).replace(/[^ -~]/g, '.');
    lines.push(`${at.toString(16).padStart(6, '0')}  ${Array.from(row, hex).join(' ').padEnd(47)}  ${printable}`);
  }
  const output = block('Value as hex', lines.join('\n'));
  output.classList.add('hex');
  return [output, data.length > MAX_HEX_BYTES && truncated(size(MAX_HEX_BYTES))];
}

function collectionView({ columns, rows }) {
  const text = (cell) => (typeof cell === 'number'
    ? String(cell)
    : showKey(toByteString(cell.subarray(0, MAX_CELL_BYTES))) + (cell.length > MAX_CELL_BYTES ? '…' : ''));
  return [
    h('div', { class: 'collection', tabindex: 0, role: 'group', 'aria-label': 'Elements' }, h('table', {},
      h('thead', {}, h('tr', {}, columns.map((name) => h('th', { scope: 'col' }, name)))),
      h('tbody', {}, rows.slice(0, MAX_ROWS).map((row) => h('tr', {}, row.map((cell) => h('td', {}, text(cell)))))))),
    rows.length > MAX_ROWS && truncated(`${count(MAX_ROWS)} of ${count(rows.length)} elements`),
  ];
}

/** The ways to show a value as `[name, render]`, best first. */
function formats(value) {
  const { data, type } = value;
  const collection = decodeCollection(value);
  const image = IMAGE_TYPE.exec(type)?.[0];
  const text = readableText(data);
  return [
    collection && ['Collection', () => collectionView(collection)],
    image && ['Image', () => h('img', { src: `data:${image};base64,${btoa(toByteString(data))}`, alt: 'The value as an image' })],
    text !== null && isJson(text) && ['JSON', () => jsonView(text)],
    text !== null && ['Text', () => textView(text)],
    ['Hex', () => hexView(data)],
  ].filter(Boolean);
}

/** The file is untyped, so that a browser never opens it as a page of this origin. */
function download(data, name) {
  const href = URL.createObjectURL(new Blob([data], { type: UNTYPED }));
  h('a', { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60e3);
}

/** Shows a value of `key`. `preference.format` holds the format that the user has chosen, for the next version of the value. */
export function valueView(key, value, preference = {}) {
  const content = h('div', { class: 'value' });
  const available = formats(value);
  const buttons = available.map(([name], index) => button(name, () => {
    preference.format = name;
    select(index);
  }));

  function select(chosen) {
    buttons.forEach((it, index) => it.setAttribute('aria-pressed', index === chosen));
    fill(content, available[chosen][1]());
  }

  select(Math.max(available.findIndex(([name]) => name === preference.format), 0));
  return [
    h('div', { class: 'toolbar' }, h('div', { class: 'segments', role: 'group', 'aria-label': 'Format' }, buttons),
      button('Download', () => download(value.data, showKey(key).split('/').at(-1) || 'value'), { class: 'quiet' })),
    content,
  ];
}
