// The form for tokens. It opens when the node rejects a request for lack of one.

import { setTokens, tokens } from './api.js';
import { byId, patch } from './dom.js';
import { currentRoute } from './router.js';
import { needsToken, refresh, state, subscribe } from './state.js';

/** A sentence for each entered token that does not work. */
function rejections() {
  const isMonitorRejected = tokens.monitor && [state.overviewError, state.topError].some(needsToken);
  return [
    state.isClientRejected && 'The client token was rejected.',
    isMonitorRejected && 'The monitoring or operator token was rejected.',
    tokens.monitor && state.overviewError?.status === 404 && 'A monitoring or operator token works only at a node\'s admin_addr.',
  ].filter(Boolean);
}

function prompt() {
  const sentences = rejections();
  if (needsToken(state.clusterError)) {
    if (!tokens.client) sentences.push('This cluster requires a client token.');
  } else if (!tokens.monitor && needsToken(state.overviewError) && ['overview', 'top'].includes(currentRoute().name)) {
    sentences.push('Node statistics require a monitoring or an operator token.');
  }
  return sentences.join(' ');
}

/** Sets up the form. `onEnter` is called after the user has entered tokens, and `onForget` after they were forgotten. */
export function mountTokens({ onEnter, onForget }) {
  const [form, toggle] = [byId('tokens'), byId('show-tokens')];
  let shownPrompt = '';
  let isToggled = false;

  function setOpen(isOpen) {
    form.hidden = !isOpen;
    toggle.setAttribute('aria-expanded', isOpen);
  }

  async function apply(next, onChange) {
    setTokens(next);
    form.reset();
    setOpen(false);
    // The view must not wait for the poll, which takes seconds if the node is not responding.
    onChange();
    isToggled = false;
    await refresh();
    // A prompt for a token that the user can do without is not repeated. A form that the user has reopened stays open.
    if (!isToggled) setOpen(needsToken(state.clusterError) || rejections().length > 0);
  }

  form.addEventListener('submit', (event) => {
    event.preventDefault();
    const entered = (role) => byId(`${role}-token`).value.trim() || tokens[role];
    apply({ client: entered('client'), monitor: entered('monitor') }, onEnter);
  });
  byId('forget-tokens').addEventListener('click', () => apply({ client: '', monitor: '' }, onForget));
  toggle.addEventListener('click', () => {
    isToggled = true;
    setOpen(form.hidden);
  });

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
