// The URLs of the console. They are fragments, so they work at both `/` and `/ui`, and keys do not reach access logs.

import { percentDecode, percentEncode } from './bytes.js';

const encode = (key) => percentEncode(key).replaceAll('%2F', '/');

export const keyUrl = (key) => `#/key/${encode(key)}`;
export const newKeyUrl = (prefix) => `#/new/${encode(prefix)}`;
export const listUrl = (prefix, after = '') => `#/keys/${encode(prefix)}${after && `?after=${encode(after)}`}`;

/** The current route. `name` is `overview`, `keys`, `key`, `new` or `top`, and `key` is a key or a prefix. */
export function currentRoute() {
  const [, name = 'overview', key = '', after = ''] = /^#\/(keys|key|new|top)\/([^?]*)(?:\?after=(.*))?$/.exec(location.hash) ?? [];
  return { name: name === 'key' && !key ? 'keys' : name, key: percentDecode(key), after: percentDecode(after) };
}

/** The part of a key up to and including its last slash or colon. */
export const folderOf = (key) => key.slice(0, Math.max(key.lastIndexOf('/'), key.lastIndexOf(':')) + 1);
