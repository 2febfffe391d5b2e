// Shows a string of a collection as text, whatever its bytes and its size.

import { encodeText, showKey, toByteString } from './bytes.js';
import { h } from './dom.js';
import { size } from './format.js';

const PREVIEW_CHARS = 160;

/** The byte string of a string in a page, which is text or `{ base64, bytes }`. It may be only the start of the element. */
export const bytesOf = (string) => (typeof string === 'string' ? toByteString(encodeText(string)) : atob(string.base64));

/** A long element shows its start until the user opens it. Binary and invisible characters become `\xNN`, as in keys. */
export function elementView(string) {
  const bytes = bytesOf(string);
  const text = showKey(bytes);
  if (text === '') return h('span', { class: 'note' }, '(empty)');
  if (text.length <= PREVIEW_CHARS) return h('span', {}, text);
  const total = string.bytes ?? bytes.length;
  const preview = text.slice(0, PREVIEW_CHARS).replace(/\p{Surrogate}$/u, '');
  return h('details', {},
    h('summary', {}, h('span', { class: 'preview' }, `${preview}… `), h('span', { class: 'note' }, size(total))),
    text,
    total > bytes.length && h('p', { class: 'note' }, `Showing the first ${size(bytes.length)}. A Redis client can read all of it.`));
}
