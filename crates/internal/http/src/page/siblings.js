// Shows the concurrent values of a key side by side.

import { UNTYPED } from './api.js';
import { button, facts, h, notice } from './dom.js';
import { expiry, size, written } from './format.js';
import { valueView } from './value-view.js';

/** `actions` is `{ keep, edit }`, each a function of the chosen value, or `null` to show no buttons. */
export function siblingsView(key, values, actions) {
  const sibling = (value, index) => h('section', { class: 'card sibling' },
    h('h2', {}, `Sibling ${index + 1}`, index === 0 && h('span', { class: 'note' }, ' · newest')),
    h('div', { class: 'body' },
      facts([
        ['Written', written(value.version)],
        ['Size and type', `${size(value.data.length)}, ${value.type === UNTYPED ? 'no type' : value.type}`],
        ['Version', h('code', {}, value.version)],
        ...(value.expiresMs ? [['Expires', expiry(value.expiresMs)]] : []),
      ]),
      valueView(key, value)),
    actions && h('div', { class: 'card-foot' },
      button('Edit and merge', () => actions.edit(value), { class: 'merge' }),
      button('Keep only this', () => actions.keep(value), { class: 'keep' })));
  return [
    notice('degraded', h('strong', {}, `This key has ${values.length} concurrent values. `),
      'Keep one, or merge them by hand. A value that is written in the meantime is kept as a new sibling.',
      values.some((value) => value.expiresMs) && ' The resolved value has no expiry.'),
    h('div', { class: 'siblings' }, values.map(sibling)),
  ];
}
