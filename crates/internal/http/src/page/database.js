// The Redis databases. The keys of all but database 0 are stored under a prefix, which the console hides.

import { getJson } from './api.js';
import { percentEncode } from './bytes.js';
import { h } from './dom.js';
import { listUrl } from './router.js';

const NUMBERS = [...Array(16).keys()];

export const databasePrefix = (number) => (number ? `\xffquorate/db${number}/` : '');

/** Splits a stored key into `{ number, root, name }`, where `root` is the prefix of its database. */
export function splitDatabase(key) {
  const number = NUMBERS.findLast((it) => key.startsWith(databasePrefix(it)));
  const root = databasePrefix(number);
  return { number, root, name: key.slice(root.length) };
}

export function databaseSelector(selected) {
  const onchange = (event) => { location.hash = listUrl(databasePrefix(Number(event.target.value))); };
  return h('select', { id: 'database', 'aria-label': 'Redis database', onchange },
    NUMBERS.map((number) => h('option', { value: number, selected: number === selected }, `Database ${number}`)));
}

/** The numbers of the databases that have keys, as far as the token may see them. */
export async function usedDatabases(signal) {
  const used = [];
  for (const number of NUMBERS) {
    if (signal.aborted) break;
    const page = await getJson(`/keys?consistency=plain&strict=false&limit=200&prefix=${percentEncode(databasePrefix(number))}`).catch(() => null);
    if (page?.keys.length) used.push(number);
  }
  return used;
}
