// The entry point: shows the view that the URL selects.

import { byId, fill } from './dom.js';
import { confirmDiscard } from './editor.js';
import { mountHeader } from './header.js';
import { keyList } from './key-list.js';
import { keyView, newKeyView } from './key-view.js';
import { overviewView } from './overview.js';
import { currentRoute, listUrl } from './router.js';
import { startPolling } from './state.js';
import { mountTokens } from './tokens.js';
import { topView } from './top.js';

/** A view takes the route and a signal that is aborted when the user leaves it, and returns its elements. */
const VIEWS = { overview: overviewView, keys: keyList, key: keyView, new: newKeyView, top: topView };

let shown = null;

function show() {
  const route = currentRoute();
  const isFirst = shown === null;
  shown?.controller.abort();
  shown = { hash: location.hash, controller: new AbortController() };
  const section = ['key', 'new'].includes(route.name) ? 'keys' : route.name;
  for (const name of ['overview', 'keys', 'top']) byId(`nav-${name}`).setAttribute('aria-current', name === section && 'page');
  const main = byId('view');
  fill(main, VIEWS[route.name](route, shown.controller.signal));
  if (isFirst || !byId('tokens').hidden) return;
  scrollTo(0, 0);
  (main.querySelector('[autofocus]') ?? main).focus({ preventScroll: true });
}

addEventListener('hashchange', () => {
  if (confirmDiscard()) show();
  else history.replaceState(null, '', shown.hash);
});

mountHeader();
mountTokens({
  // An open editor keeps its draft, so that it can be saved with the new token.
  onEnter: () => byId('editor') || show(),
  onForget() {
    // The URL and the title name a key or a prefix, and keys are often session ids.
    if (['keys', 'key', 'new'].includes(currentRoute().name)) history.replaceState(null, '', listUrl(''));
    show();
  },
});
show();
startPolling();
