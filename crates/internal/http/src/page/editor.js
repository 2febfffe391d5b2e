// The form that creates a key, edits a value, or merges siblings.

import { UNTYPED } from './api.js';
import { encodeText, parseKey, readableText, showKey } from './bytes.js';
import { splitDatabase } from './database.js';
import { button, byId, h } from './dom.js';
import { dateTime, size } from './format.js';

const MAX_TEXT_BYTES = 1024 * 1024;
const MAX_TTL_S = 315_360_000;

const hasDraft = () => byId('editor')?.dataset.changed === 'true';

/** Whether the user may leave the editor: it has no unsaved changes, or the user agrees to lose them. */
export const confirmDiscard = () => !hasDraft() || confirm('Discard your unsaved changes?');

addEventListener('beforeunload', (event) => hasDraft() && event.preventDefault());

/** The value as text, or `null` if a text area would change it. Text areas turn CR and CRLF into LF. */
function editableText(data) {
  const text = data.length <= MAX_TEXT_BYTES ? readableText(data) : null;
  return text?.includes('\r') ? null : text;
}

const field = (label, control, note) => h('label', {}, label, control, note && h('span', { class: 'note' }, note));

/**
 * Creates the form.
 *
 * - `value` is the value to start from. For a new key it is absent, and `keyPrefix` is the start of the key field. A large
 *   collection has no `data`, and only its expiry can be edited.
 * - `allowsExpiry` is false for siblings, because a write with a context cannot set an expiry.
 * - `onSave(draft)` and `onCancel()` are called for the two buttons. A draft is
 *   `{ key, data, type, expiresMs, ttlMs, isDataChanged, isTypeChanged, isExpiryChanged }`.
 */
export function editor({ title, value, keyPrefix, allowsExpiry = true, onSave, onCancel }) {
  const hasContent = !value || Boolean(value.data);
  const text = value?.data ? editableText(value.data) : '';
  const plain = { autocomplete: 'off', spellcheck: 'false' };
  const key = !value && h('input', { id: 'key', required: true, autofocus: true, value: showKey(splitDatabase(keyPrefix).name), ...plain });
  const area = h('textarea', { id: 'text', rows: 10, ...plain }, text);
  const file = h('input', { id: 'file', type: 'file', onchange: chooseFile });
  const type = h('input', { id: 'type', value: value?.type === UNTYPED ? '' : value?.type, placeholder: 'None', maxlength: 255, pattern: '[ -~]*', ...plain });
  const expiry = h('select', { id: 'expiry', onchange: showFields },
    allowsExpiry && value?.expiresMs && h('option', { value: 'keep' }, `Keep: ${dateTime(value.expiresMs)}`),
    h('option', { value: 'never' }, 'Never'),
    h('option', { value: 'ttl' }, 'After a time to live'));
  const ttl = h('input', { id: 'ttl', type: 'number', min: 1, max: MAX_TTL_S, value: 3600, required: true });
  const [areaField, ttlField] = [field('Value', area), field('Time to live in seconds', ttl)];
  const initial = { text: area.value, type: type.value.trim(), expiry: expiry.value };
  let isSaving = false;

  function showFields() {
    areaField.hidden = text === null || file.files.length > 0;
    ttlField.hidden = ttl.disabled = expiry.value !== 'ttl';
  }

  function chooseFile() {
    type.value ||= file.files[0]?.type ?? '';
    showFields();
  }

  async function data() {
    if (file.files.length > 0) return new Uint8Array(await file.files[0].arrayBuffer());
    return text === null ? value.data : encodeText(area.value);
  }

  async function save(event) {
    event.preventDefault();
    if (isSaving) return;
    isSaving = true;
    try {
      await onSave({
        key: key && splitDatabase(keyPrefix).root + parseKey(key.value),
        data: await data(),
        type: type.value.trim(),
        expiresMs: expiry.value === 'keep' ? value.expiresMs : null,
        ttlMs: expiry.value === 'ttl' ? ttl.valueAsNumber * 1000 : null,
        isDataChanged: file.files.length > 0 || area.value !== initial.text,
        isTypeChanged: type.value.trim() !== initial.type,
        isExpiryChanged: expiry.value !== initial.expiry,
      });
    } finally {
      isSaving = false;
    }
  }

  const cancel = () => confirmDiscard() && onCancel();
  const form = h('form', {
    id: 'editor', class: 'card', onsubmit: save,
    oninput: () => { form.dataset.changed = 'true'; },
    onkeydown: (event) => {
      if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) form.requestSubmit();
      else if (event.key === 'Escape') cancel();
    },
  },
  h('h2', {}, title),
  h('div', { class: 'body' },
    key && field('Key', key, 'Slashes create folders. Write other bytes as \\xNN.'),
    hasContent && areaField,
    text === null && h('p', { class: 'note' }, `This value (${size(value.data.length)}) cannot be edited as text. It stays as it is unless you choose a file.`),
    h('div', { class: 'fields' }, hasContent && field('Content type', type), allowsExpiry && [field('Expires', expiry), ttlField]),
    hasContent && field('Or use the content of a file', file)),
  h('div', { class: 'card-foot' }, h('button', { id: 'save', class: 'primary' }, 'Save'), button('Cancel', cancel, { id: 'cancel' })));
  showFields();
  for (const input of [key, area].filter(Boolean)) input.selectionStart = input.value.length;
  return form;
}
