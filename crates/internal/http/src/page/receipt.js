// Explains a request: which replicas took part, and how to send it with curl.

import { BASE_URL, tokens } from './api.js';
import { readableText } from './bytes.js';
import { h } from './dom.js';

const MAX_INLINE_BYTES = 512;

/** Turns a `Quorate-Receipt` header into sentences. */
function sentences(receipt) {
  const fields = Object.fromEntries(receipt.split(' ').map((field) => field.split('=')));
  const list = (names) => (names ? `: ${names.replaceAll(',', ', ')}` : '');
  const counts = (quorums) => quorums.replace(/\+(.*)/, ' current and $1 future').replaceAll('/', ' of ');
  const hints = (fields.hinted?.split(',') ?? []).map((hint) => hint.split('@'));
  return [
    fields.w && `${counts(fields.w)} replicas have it${list(fields.acks)}`,
    fields.r && `${counts(fields.r)} replicas responded${list(fields.from)}`,
    ...hints.map(([target, holder]) => `${holder} holds a hint for ${target}, which missed the write`),
    fields.repaired && `Repaired${list(fields.repaired)}`,
    fields.quorum === 'sloppy' && 'The quorum was sloppy: a fallback node counted',
  ].filter(Boolean);
}

const quote = (text) => `'${text.replaceAll("'", "'\\''")}'`;

function bodyOption(body) {
  const text = body.length <= MAX_INLINE_BYTES ? readableText(body) : null;
  // With --data-binary, a leading @ would name a file.
  return text === null ? '--data-binary @FILE' : `${text.startsWith('@') ? '--data-raw' : '--data-binary'} ${quote(text)}`;
}

function curl({ method, path, headers, body }) {
  return [
    'curl -i',
    method !== 'GET' && `-X ${method}`,
    ...Object.entries(headers).map(([name, value]) => `-H ${quote(`${name}: ${value}`)}`),
    tokens.client && '-H "Authorization: Bearer $TOKEN"',
    body && bodyOption(body),
    quote(BASE_URL + path),
  ].filter(Boolean).join(' ');
}

/** Describes a result of `exchange`. */
export function receiptView({ request, status, headers, ms }) {
  return [
    h('p', {}, h('strong', {}, `${request.method} returned ${status}`), h('span', { class: 'note' }, ` in ${ms.toFixed(1)} ms`)),
    h('ul', {}, sentences(headers.get('Quorate-Receipt') ?? '').map((text) => h('li', {}, text))),
    h('pre', { tabindex: 0, role: 'group', 'aria-label': 'The request as a curl command' }, curl(request)),
  ];
}
