// The form for tokens. It opens when the node rejects a request for lack of one.

import { tokens } from './api.js';
import { byId, patch } from './dom.js';
import { currentRoute } from './router.js';
import { needsToken, refresh, state, subscribe } from './state.js';

function prompt() {
  if (needsToken(state.clusterError)) {
    return tokens.client ? 'The client token was rejected.' : 'This cluster requires a client token.';
  }
  if (needsToken(state.overviewError) && ['overview', 'top'].includes(currentRoute().name)) {
    return tokens.monitor ? 'The monitoring token was rejected.' : 'Node statistics require a monitoring or an operator token.';
  }
  return '';
}

/** Sets up the form. `onChange` is called after the tokens have changed. */
export function mountTokens(onChange) {
  const [form, toggle] = [byId('tokens'), byId('show-tokens')];
  let shownPrompt = '';

  function setOpen(isOpen) {
    form.hidden = !isOpen;
    toggle.setAttribute('aria-expanded', isOpen);
  }

  async function apply(next) {
    Object.assign(tokens, next);
    form.reset();
    setOpen(false);
    await refresh();
    // The same prompt must reappear if its token is still wrong.
    setOpen(needsToken(state.clusterError) || (needsToken(state.overviewError) && Boolean(tokens.monitor)));
    onChange();
  }

  form.addEventListener('submit', (event) => {
    event.preventDefault();
    const entered = (role) => byId(`${role}-token`).value.trim() || tokens[role];
    apply({ client: entered('client'), monitor: entered('monitor') });
  });
  byId('forget-tokens').addEventListener('click', () => apply({ client: '', monitor: '' }));
  toggle.addEventListener('click', () => setOpen(form.hidden));

  subscribe(() => {
    const text = prompt();
    if (text === shownPrompt) return;
    shownPrompt = text;
    patch(byId('token-prompt'), text || 'An empty field keeps its current token.');
    toggle.hidden = false;
    setOpen(text !== '');
    if (needsToken(state.clusterError)) byId('client-token').focus();
  });
}
