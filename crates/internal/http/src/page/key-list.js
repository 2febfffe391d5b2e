// The list of the folders and keys with a prefix.

import { UNTYPED, describeKey, explainRead } from './api.js';
import { parseKey, showKey } from './bytes.js';
import { collectionName } from './collection.js';
import { databasePrefix, databaseSelector, splitDatabase, usedDatabases } from './database.js';
import { badge, h, notice, patch, svg, table } from './dom.js';
import { expiry, plural, size, written } from './format.js';
import { folderBelow, listPage } from './listing.js';
import { folderOf, keyUrl, listUrl, newKeyUrl } from './router.js';
import { subscribe } from './state.js';
import { keepLive } from './watch.js';

const PARALLEL_REQUESTS = 3;
const COLUMNS = [{ name: 'Name' }, { name: 'Size', isNumber: true }, { name: 'Type' }, { name: 'Expires' }, { name: 'Version' }];
const ICONS = {
  folder: 'M1.5 3.5h4.5l1.5 2h7v7.5h-13z',
  key: 'M3.5 1.5h6l3 3v10h-9zM9.5 1.5v3h3',
};

/** The start of the page before each page that the user has reached with Next, by URL. */
const previousPages = new Map();

/** Links to the folders that contain `path`, followed by its last segment. */
export function breadcrumbs(path) {
  const { number, root, name } = splitDatabase(path);
  const title = number ? `Database ${number}` : 'Keys';
  const segments = name.match(/[^/:]*[/:]|[^/:]+/g) ?? [];
  const crumb = (segment, index) => {
    const text = showKey(segment);
    return index === segments.length - 1 ? h('span', {}, text) : h('a', { href: listUrl(root + segments.slice(0, index + 1).join('')) }, text);
  };
  return h('h1', { class: 'crumbs' }, name ? h('a', { class: 'root', href: listUrl(root) }, title) : title, segments.map(crumb));
}

function row({ name, isFolder, version }, prefix, details) {
  const icon = svg('svg', { class: `icon ${isFolder ? 'folder' : ''}`, viewBox: '0 0 16 16', 'aria-hidden': 'true' },
    svg('path', { d: isFolder ? ICONS.folder : ICONS.key }));
  const text = showKey(name.slice(folderOf(prefix).length)) || '(the key with the name of this folder)';
  const link = h('a', { class: 'entry', href: isFolder ? listUrl(name) : keyUrl(name) }, icon, h('span', {}, text));
  if (isFolder) return { id: listUrl(name), cells: [link, null, h('span', { class: 'note' }, 'folder'), null, null] };
  const placeholder = details === undefined ? '…' : '–';
  const type = details && (collectionName(details.type) ?? (details.type === UNTYPED ? h('span', { class: 'note' }, 'none') : details.type));
  return {
    id: keyUrl(name),
    cells: [
      [link, details?.siblings > 1 && badge('degraded', plural(details.siblings, 'sibling'))],
      details ? size(details.size) : placeholder,
      details ? h('span', { class: 'wrap' }, type) : placeholder,
      details ? h('span', { class: !details.expiresMs && 'note' }, expiry(details.expiresMs)) : placeholder,
      h('code', { class: 'note', title: `Written ${written(version)}` }, version),
    ],
  };
}

function pager(prefix, after, { entries, hasMore }) {
  const next = hasMore && listUrl(prefix, entries.at(-1).name);
  if (next) previousPages.set(next, after);
  const previous = previousPages.get(listUrl(prefix, after));
  const folders = entries.filter((entry) => entry.isFolder).length;
  return h('div', { class: 'card-foot' },
    h('span', { class: 'note' }, `${plural(folders, 'folder')} and ${plural(entries.length - folders, 'key')}${after || next ? ' on this page' : ''}`),
    after !== '' && h('a', { id: 'previous', class: 'button', href: listUrl(prefix, previous) }, previous === undefined ? 'First page' : 'Previous'),
    next && h('a', { id: 'next', class: 'button', href: next }, 'Next'));
}

function searchForm(prefix) {
  const { number, root, name } = splitDatabase(prefix);
  const input = h('input', {
    id: 'prefix', type: 'search', value: showKey(name), placeholder: 'Search by prefix', 'aria-label': 'Search by prefix',
    autocomplete: 'off', spellcheck: 'false',
  });
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = listUrl(root + parseKey(input.value));
  };
  return h('form', { class: 'search', role: 'search', onsubmit }, databaseSelector(number), input, h('button', {}, 'Search'));
}

function emptyDatabase(others) {
  const link = (number, index) => [index ? ', ' : ' There are keys in ', h('a', { href: listUrl(databasePrefix(number)) }, `database ${number}`)];
  return ['This database has no keys yet.', others.length ? [others.map(link), '.'] : ' Create one with New key.'];
}

export function keyList({ key: prefix, after }, signal) {
  const list = h('div', { id: 'keys' });
  /**
   * The result of `describeKey` for each key of the page, with the listed version that it was requested for. A key that was
   * not found counts as expired.
   */
  const described = new Map();
  let page = null;
  let error = null;
  const isRoot = !splitDatabase(prefix).name && !after;
  let otherDatabases = null;

  function render() {
    const rows = page?.entries.map((entry) => row(entry, prefix, described.get(entry.name)?.details));
    const empty = isRoot ? emptyDatabase(otherDatabases ?? []) : 'No keys match this prefix.';
    patch(list,
      error && notice('failing', explainRead(error)),
      page && !page.isComplete && notice('degraded', `Keys may be missing, because too few replicas responded. Unreachable: ${page.unreached.join(', ') || 'none'}.`),
      !page && !error && h('p', { class: 'empty' }, 'Loading…'),
      page && (rows.length ? table(COLUMNS, rows) : h('p', { class: 'empty' }, empty)),
      page && (rows.length > 0 || after !== '') && pager(prefix, after, page));
  }

  async function describeNewKeys() {
    const keys = page.entries.filter((entry) => !entry.isFolder);
    for (const name of described.keys()) {
      if (!keys.some((entry) => entry.name === name)) described.delete(name);
    }
    const missing = keys.filter(({ name, version }) => described.get(name)?.version !== version);
    await Promise.all(Array.from({ length: PARALLEL_REQUESTS }, async () => {
      while (missing.length > 0 && !signal.aborted) {
        const { name, version } = missing.shift();
        try {
          const details = await describeKey(name);
          described.set(name, { version: details && version, details, expiresMs: details ? details.expiresMs : 0 });
        } catch {
          described.set(name, { version: null, details: null, expiresMs: null });
        }
      }
    }));
  }

  async function reload() {
    try {
      [page, error] = [await listPage(prefix, after, signal), null];
      render();
      await describeNewKeys();
      if (isRoot && page.entries.length === 0) otherDatabases ??= await usedDatabases(signal);
    } catch (failure) {
      error = failure;
    }
    render();
  }

  function isRelevant(key, change) {
    // Merging siblings changes a key without giving it a new version.
    if (change.siblings && described.has(key)) described.get(key).version = null;
    if (!page) return true;
    const folder = folderBelow(prefix, key);
    const name = folder ?? key;
    if (name <= after || (page.hasMore && name > page.entries.at(-1).name)) return false;
    return !folder || change.deleted || !page.entries.some((entry) => entry.name === folder);
  }

  const live = keepLive({ prefix, signal, isRelevant, reload });
  subscribe(() => {
    // A watch does not report expiry.
    const hasExpired = ({ expiresMs }) => expiresMs !== null && expiresMs < Date.now();
    if (!error && [...described.values()].some(hasExpired)) live.schedule();
    render();
  }, signal);

  return [
    h('div', { class: 'title' }, breadcrumbs(prefix), live.indicator),
    h('section', { class: 'card' },
      h('div', { class: 'card-head' }, searchForm(prefix), h('a', { id: 'new', class: 'button primary', href: newKeyUrl(folderOf(prefix)) }, 'New key')),
      h('div', { class: 'live' }, list)),
  ];
}
