// Turns the flat key list of `/keys` into pages of folders and keys.

import { getJson } from './api.js';
import { keyField, percentEncode } from './bytes.js';

export const PAGE_ENTRIES = 50;
const KEYS_PER_REQUEST = 200;
const MAX_KEY_BYTES = 1024;

/** The folder directly below `prefix` that contains `key`, or `null` if there is none. */
export function folderBelow(prefix, key) {
  const separator = key.slice(prefix.length).search(/[/:]/);
  return separator < 0 ? null : key.slice(0, prefix.length + separator + 1);
}

/** The greatest key that a folder can contain. */
const endOf = (folder) => folder.padEnd(MAX_KEY_BYTES, '\xff');

/**
 * Lists the entries with a prefix that follow the entry `after`. An entry is `{ name, isFolder, version }`. The keys of a
 * large folder are skipped instead of read, so the cost depends on the number of entries, not of keys.
 */
export async function listPage(prefix, after, signal) {
  const entries = [];
  const unreached = new Set();
  let isComplete = true;
  let position = folderBelow(prefix, after) ? endOf(after) : after;
  // One extra entry shows whether there is another page.
  while (position !== null && entries.length <= PAGE_ENTRIES && !signal.aborted) {
    const start = position && `&after_base64=${percentEncode(btoa(position))}`;
    // During an outage, a partial list with a warning is more useful than an error.
    const page = await getJson(`/keys?consistency=plain&strict=false&limit=${KEYS_PER_REQUEST}&prefix=${percentEncode(prefix)}${start}`);
    for (const item of page.keys) {
      const key = keyField(item, 'key');
      const folder = folderBelow(prefix, key);
      if (!folder) entries.push({ name: key, isFolder: false, version: item.version });
      else if (entries.at(-1)?.name !== folder) entries.push({ name: folder, isFolder: true });
    }
    isComplete &&= page.complete;
    page.unreached.forEach((node) => unreached.add(node));
    position = keyField(page, 'next');
    // A response can end among the deleted keys of a folder that has not been listed yet. That folder must not be skipped.
    const last = entries.at(-1);
    if (last?.isFolder && position?.startsWith(last.name)) position = endOf(last.name);
  }
  return { entries: entries.slice(0, PAGE_ENTRIES), hasMore: entries.length > PAGE_ENTRIES, isComplete, unreached: [...unreached] };
}
