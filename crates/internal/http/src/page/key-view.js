// The page of one key, and the page that creates a key.

import { UNTYPED, deleteKey, explainRead, explainWrite, isCollection, readKey, saveDraft, versionsOf, writeKey } from './api.js';
import { showKey } from './bytes.js';
import { collectionName, viewOf } from './collection.js';
import { collectionView } from './collection-view.js';
import { button, byId, card, facts, fill, h, notice, patch } from './dom.js';
import { editor } from './editor.js';
import { dateTime, expiry, plural, size, written } from './format.js';
import { breadcrumbs } from './key-list.js';
import { receiptView } from './receipt.js';
import { replicaList } from './replicas.js';
import { folderOf, keyUrl, listUrl } from './router.js';
import { siblingsView } from './siblings.js';
import { subscribe } from './state.js';
import { valueView } from './value-view.js';
import { keepLive } from './watch.js';

const NO_VALUES = { values: [] };
const EMPTY_VALUE = { data: new Uint8Array(), type: UNTYPED };

/** The request that has just created a key, for the page of that key. */
let creation = null;

const attributes = (value) => facts([
  ['Size', value.data ? size(value.data.length) : `${size(value.size)} in ${plural(value.elements, 'element')}`],
  ['Type', collectionName(value.type) ?? (value.type === UNTYPED ? 'none' : value.type)],
  ['Expires', value.expiresMs ? `${expiry(value.expiresMs)}, ${dateTime(value.expiresMs)}` : 'never'],
  ['Written', written(value.version)],
  ['Version', h('code', {}, value.version)],
]);

const isLarge = (value) => !value.data;

export function keyView({ key }, signal) {
  const message = h('div', { id: 'message', role: 'status', tabindex: -1 });
  const readError = h('div', { role: 'alert' });
  const conflict = h('div', { id: 'conflict', role: 'alert' });
  const [form, details] = [h('div'), h('div')];
  const content = h('div', { id: 'value', class: 'stack live' }, h('p', { class: 'empty' }, 'Loading…'));
  const valueTitle = h('h2');
  const valueBody = h('div', { class: 'body' });
  const valueCard = h('section', { class: 'card' }, valueTitle, valueBody);
  const receipt = h('div', { id: 'receipt', class: 'body' });
  const editButton = button('Edit', () => edit(current.values[0] ?? EMPTY_VALUE), { id: 'edit', class: 'primary', hidden: true });
  const deleteButton = button('Delete', remove, { id: 'delete', class: 'danger', hidden: true });
  const replicas = replicaList(key, signal);
  const preference = {};
  /** The values on the screen, and those that saving the open editor would replace. Both are results of `readKey`. */
  let current = null;
  let base = null;
  /** The pages of the key's collection. They outlive it, so that a queue that runs empty and fills again keeps its order. */
  let collection = null;
  let lastWrite = creation?.key === key ? creation.exchange : null;
  if (lastWrite) fill(message, notice('ok', 'Created.'));
  creation = null;

  function renderValue(value) {
    const view = viewOf(value);
    if (view && view !== collection?.view) collection = collectionView(key, view, showPageRequest);
    if (view) collection.setValue(value);
    patch(valueTitle, base ? 'Current value' : 'Value');
    // Attaching the pages again would lose their focus and scroll position at every change of a busy queue.
    if (view && collection.element.isConnected) return;
    fill(valueBody, details, view ? collection.element : valueView(key, value, preference));
    fill(content, valueCard);
  }

  function showPageRequest(request) {
    if (!lastWrite) patch(receipt, receiptView(request));
  }

  function render() {
    const { values } = current;
    const keep = ({ data, type }) => write(writeKey(key, current, { data, type }), 'Resolved.');
    const actions = base ? null : { edit, keep };
    if (values.length > 1) fill(content, siblingsView(key, values, actions));
    else if (values.length === 0) fill(content, h('div', { class: 'card' }, h('p', { class: 'empty' }, 'This key has no value.')));
    else renderValue(values[0]);
    patch(details, values.length === 1 && attributes(values[0]));
    if (values.some(isLarge)) editButton.textContent = 'Edit expiry';
    else editButton.textContent = values.length ? 'Edit' : 'Create';
    editButton.hidden = base !== null || values.length > 1;
    deleteButton.hidden = base !== null || values.length === 0;
    fill(conflict, base && versionsOf(base) !== versionsOf(current) && notice('degraded',
      h('p', {}, h('strong', {}, 'This key has changed since you started editing. '), 'Its current state is shown below the form.',
        isCollection(base) && isCollection(current) && ' A change of only the expiry keeps its current elements.'),
      !values.some(isLarge) && button('Let my edit replace it', rebase, { id: 'rebase' })));
  }

  async function reload() {
    try {
      const read = await readKey(key);
      const hasChanged = versionsOf(read) !== versionsOf(current);
      current = read;
      if (hasChanged) render();
      const hasPages = collection?.element.isConnected;
      if (lastWrite || (hasChanged && !hasPages)) patch(receipt, receiptView(lastWrite ?? read.exchange));
      patch(readError);
      if (hasPages) await collection.update();
      else collection?.rewind();
    } catch (error) {
      patch(readError, notice('failing', explainRead(error)));
      if (!current) fill(content);
    }
    replicas.reload();
  }

  function edit(value) {
    base = current;
    const isMerge = base.values.length > 1;
    // A new value and a merge are written even if the form is left as it is.
    const save = base.values.length === 1 ? saveDraft : writeKey;
    // After a rebase, an expiry that the user has not changed is that of the newer value, which a client may have renewed.
    const withCurrentExpiry = (draft) => {
      const keepsExpiry = !isMerge && !draft.isExpiryChanged && base.values.length === 1;
      return keepsExpiry ? { ...draft, expiresMs: base.values[0].expiresMs ?? null } : draft;
    };
    fill(message);
    fill(form, editor({
      title: isMerge ? 'Merge the siblings' : 'Edit', value, allowsExpiry: !isMerge,
      onSave: (draft) => write(save(key, base, withCurrentExpiry(draft)), isMerge ? 'Resolved.' : 'Saved.'),
      onCancel: () => {
        closeEditor();
        (editButton.hidden ? message : editButton).focus();
      },
    }));
    render();
    form.querySelector('label:not([hidden]) > :is(textarea, input, select)').focus();
  }

  function rebase() {
    base = current;
    fill(message);
    render();
    byId('save').focus();
  }

  function closeEditor() {
    base = null;
    fill(form);
    render();
  }

  /** Reports the outcome of `request`, the promise of a write. */
  async function write(request, success) {
    let outcome;
    let hasExpiry = false;
    try {
      lastWrite = await request;
      hasExpiry = lastWrite.headers.has('Quorate-Expires');
      outcome = notice('ok', success);
      closeEditor();
    } catch (error) {
      outcome = notice('failing', explainWrite(error));
    }
    await live.refresh();
    if (hasExpiry && current.values.length === 0) outcome = notice('degraded', 'The value was written, but has already expired or been deleted.');
    fill(message, outcome);
    message.focus();
  }

  function remove() {
    const seen = current;
    let what = seen.values.length > 1 ? `all ${seen.values.length} values of ` : '';
    if (seen.values.some(isLarge)) what = `all ${plural(seen.values[0].elements, 'element')} (${size(seen.values[0].size)}) of `;
    const note = isCollection(seen) ? ' Elements that are added in the meantime are deleted too.' : '';
    if (confirm(`Delete ${what}“${showKey(key)}”?${note}`)) write(deleteKey(key, seen), 'Deleted.');
  }

  const live = keepLive({ prefix: key, signal, isRelevant: (changed) => changed === key, reload });
  subscribe(() => {
    const values = current?.values ?? [];
    if (values.length === 1) patch(details, attributes(values[0]));
    if (collection?.element.isConnected) collection.tick();
    // A watch does not report expiry.
    if (!readError.firstChild && values.some(({ expiresMs }) => expiresMs && expiresMs < Date.now())) live.schedule();
  }, signal);

  return [
    h('div', { class: 'title' }, breadcrumbs(key), live.indicator, h('div', { class: 'actions' }, editButton, deleteButton)),
    h('div', { class: 'split' },
      h('div', { class: 'stack' }, message, readError, conflict, form, content),
      h('div', { class: 'stack' }, card('Replicas', replicas.element), card('Request', receipt))),
  ];
}

export function newKeyView({ key: prefix }, signal) {
  const message = h('div', { id: 'message', role: 'alert' });
  const form = editor({ title: 'New key', keyPrefix: prefix, onSave: create, onCancel: () => leave(listUrl(folderOf(prefix))) });

  function leave(url) {
    form.remove();
    if (!signal.aborted) location.replace(url);
  }

  async function create({ key, ...value }) {
    try {
      creation = { key, exchange: await writeKey(key, NO_VALUES, value) };
      leave(keyUrl(key));
    } catch (error) {
      const exists = ['Nothing was changed, because ', h('a', { href: keyUrl(key) }, showKey(key)), ' already exists.'];
      fill(message, notice('failing', error.status === 412 ? exists : explainWrite(error)));
    }
  }

  return [h('div', { class: 'title' }, breadcrumbs(`${prefix}(new)`)), message, form];
}
