// Requests to the node that served the page.

import { percentEncode, toArray } from './bytes.js';
import { collectionName } from './collection.js';

const TIMEOUT_MS = 30e3;
/** The URL of the node, which has a path behind some proxies. */
export const BASE_URL = new URL('..', import.meta.url).href.slice(0, -1);
export const UNTYPED = 'application/octet-stream';

/** The bearer token of each role. Tokens are sent only in the `Authorization` header, and are never stored. */
export const tokens = { client: '', monitor: '' };

const tokenChanges = new EventTarget();

export function setTokens(next) {
  Object.assign(tokens, next);
  tokenChanges.dispatchEvent(new Event('change'));
}

/** Calls `listener` after the tokens have changed. `options` are those of `addEventListener`. */
export const onTokenChange = (listener, options) => tokenChanges.addEventListener('change', () => listener(), options);

/** A request that failed. `status` is 0 if there was no response, and `problem` is the body of the response. */
export class RequestError extends Error {
  constructor(status, problem = {}) {
    super(status === 0 ? 'The node is not responding' : problem.detail ?? problem.title ?? `Status ${status}`);
    this.status = status;
    this.problem = problem;
  }
}

/** Sends a request and returns the `Response`, whatever its status. */
export function send(path, { role = 'client', headers = {}, signal, ...options } = {}) {
  const authorization = tokens[role] ? { Authorization: `Bearer ${tokens[role]}` } : {};
  return fetch(BASE_URL + path, { ...options, headers: { ...headers, ...authorization }, signal, cache: 'no-store', credentials: 'omit' });
}

/**
 * Sends a request and reads its body. Throws a `RequestError` unless the status is below 400 or in `allow`. The result describes
 * both the request and the response.
 */
export async function exchange(path, { allow = [], timeoutMs = TIMEOUT_MS, ...options } = {}) {
  const start = performance.now();
  let response, data;
  try {
    response = await send(path, { ...options, signal: AbortSignal.timeout(timeoutMs) });
    data = new Uint8Array(await response.arrayBuffer());
  } catch {
    throw new RequestError(0);
  }
  const { status, headers } = response;
  if (status >= 400 && !allow.includes(status)) {
    const isProblem = data.length > 0 && headers.get('Content-Type')?.startsWith('application/problem+json');
    throw new RequestError(status, isProblem ? parseJson(data) : {});
  }
  return { request: { path, method: 'GET', headers: {}, ...options }, status, headers, data, ms: performance.now() - start };
}

export const parseJson = (data) => JSON.parse(new TextDecoder().decode(data));

export const getJson = async (path, options) => parseJson((await exchange(path, options)).data);

/** Slashes are encoded too, because browsers remove `.` and `..` segments from a path. */
function keyPath(key, query = '') {
  if (key === '.' || key === '..') {
    throw new RequestError(400, { detail: 'Browsers cannot address this key. Use curl --path-as-is' });
  }
  return `/kv/${percentEncode(key)}${query && `?${query}`}`;
}

const attributes = (headers) => ({
  version: headers.get('Quorate-Version'),
  type: headers.get('Content-Type') ?? UNTYPED,
  expiresMs: Number(headers.get('Quorate-Expires')) || null,
});

/** The result of a read that has found a collection of more than 1 MiB. It has `size` and `elements` instead of `data`. */
function largeCollection({ status, headers, data }) {
  const problem = parseJson(data);
  if (problem.reason !== 'large_collection') throw new RequestError(status, problem);
  return { ...attributes(headers), type: problem.content_type, size: problem.bytes, elements: problem.elements };
}

/** Returns the attributes and the size of a key's newest value, or `null` if it has none. */
export async function describeKey(key) {
  const { status, headers } = await exchange(keyPath(key), { method: 'HEAD', allow: [404, 409] });
  if (status === 404) return null;
  if (status === 409) {
    const [value] = (await readKey(key)).values;
    return value ? { size: value.data?.length, ...value } : null;
  }
  return { ...attributes(headers), size: Number(headers.get('Content-Length')), siblings: Number(headers.get('Quorate-Siblings')) };
}

/** Reads all values of a key, newest first. Each is `{ version, type, expiresMs, data }`. */
export async function readKey(key, { fromAllOwners = false } = {}) {
  const query = `siblings=true${fromAllOwners ? '&r=all&sloppy=false' : ''}`;
  const result = await exchange(keyPath(key, query), { allow: [404, 409] });
  const { status, headers, data } = result;
  if (status === 409) return { values: [largeCollection(result)], exchange: result };
  let values = status === 404 ? [] : [{ ...attributes(headers), data }];
  if (status === 300) {
    values = parseJson(data).siblings.map((sibling) => ({
      version: sibling.version,
      type: sibling.content_type ?? UNTYPED,
      expiresMs: sibling.expires_ms ?? null,
      data: toArray(atob(sibling.value)),
    }));
  }
  return { values, context: headers.get('Quorate-Context'), exchange: result };
}

export const versionsOf = (read) => read?.values.map((value) => value.version).join();

/** Whether a key was last written with a context. The incarnation in its version then has its top bit set. */
const usesContexts = (read) => /\.[89a-f][0-9a-f]{15}$/.test(read.exchange.headers.get('Quorate-Version'));

/** Whether a result of `readKey` is one Redis collection. */
export const isCollection = (read) => read.values.length === 1 && Boolean(collectionName(read.values[0].type)) && !usesContexts(read);

/** The error for a change that the console does not send. */
const notSent = (detail) => new RequestError(409, { detail });

/** The `Date` header is rounded down to a second, so this is the latest time that the node can have had at a read. */
const nodeTimeMs = (read) => Date.parse(read.exchange.headers.get('Date')) + 1000 || Date.now();

/** Reads a key before a write, from all owners if they respond. */
async function readBeforeWrite(key) {
  const complete = await readKey(key, { fromAllOwners: true }).catch(() => null);
  return { current: complete ?? await readKey(key), isComplete: complete !== null };
}

function checkUnchanged(current, seen) {
  if (versionsOf(current) !== versionsOf(seen)) throw new RequestError(412);
}

function checkNoHiddenSiblings(current, isComplete) {
  if (!isComplete && usesContexts(current)) throw notSent('an expiry would replace any siblings on the owners that are not responding');
}

/**
 * Fails with 412 if another type of value has replaced the collection in `seen`. Versions are not compared, because a busy
 * collection has a new one before any request arrives. A queue that has run empty has no value, and passes.
 */
async function checkSameCollection(key, seen) {
  const current = await describeKey(key);
  if (current && (current.type !== seen.values[0].type || current.siblings > 1)) throw new RequestError(412);
}

const ifMatch = (seen) => (seen.values.length ? { 'If-Match': `"${seen.values[0].version}"` } : { 'If-None-Match': '*' });

/**
 * Replaces the values that `seen`, a result of `readKey`, contains, and fails with 412 or keeps any others. `value` is
 * `{ data, type, expiresMs, ttlMs }`, or `null` to delete.
 *
 * A condition is atomic and allows an expiry, but it replaces a sibling that only a minority of the owners has. A context keeps
 * that sibling, so it is used whenever there may be one.
 */
export async function writeKey(key, seen, value) {
  const type = value?.type && value.type !== UNTYPED ? { 'Content-Type': value.type } : {};
  const write = (query, headers) =>
    exchange(keyPath(key, query), { method: value ? 'PUT' : 'DELETE', headers: { ...headers, ...type }, body: value?.data });
  const writeWithContext = ({ context }) => write('siblings=true', { 'Quorate-Context': context });
  let expiry = '';
  if (value?.ttlMs) expiry = `ttl_ms=${value.ttlMs}`;
  else if (value?.expiresMs) expiry = `copied_expires_ms=${value.expiresMs}`;
  if (seen.values.length > 1) {
    if (expiry) throw notSent('a value that replaces siblings cannot have an expiry');
    return writeWithContext(seen);
  }

  const { current, isComplete } = await readBeforeWrite(key);
  // The node would accept the write, which then only deletes the current value.
  if (value?.expiresMs && value.expiresMs <= nodeTimeMs(current)) throw notSent('the kept expiry has passed. Choose another one');
  checkUnchanged(current, seen);
  if (expiry) checkNoHiddenSiblings(current, isComplete);
  if (!expiry && current.context && (!isComplete || usesContexts(current))) {
    try {
      return await writeWithContext(current);
    } catch (error) {
      // A collection that is stored in pages has no siblings, and rejects contexts.
      if (usesContexts(current) || error.problem?.reason !== 'large_collection') throw error;
    }
  }
  return write(expiry, ifMatch(seen));
}

/** Deletes the values in `seen`. A collection is deleted with the elements that it has by then. */
export async function deleteKey(key, seen) {
  if (!isCollection(seen)) return writeKey(key, seen, null);
  await checkSameCollection(key, seen);
  return exchange(keyPath(key, 'consistency=atomic'), { method: 'DELETE' });
}

/** Sets the TTL of the one value in `seen`, or removes it if `ttlMs` is `null`. No value is sent. */
async function setTtl(key, seen, ttlMs) {
  const update = (headers) => exchange(keyPath(key, `ttl_ms=${ttlMs ?? 'none'}`), { method: 'PATCH', headers });
  if (isCollection(seen)) {
    await checkSameCollection(key, seen);
    return update({});
  }
  const { current, isComplete } = await readBeforeWrite(key);
  checkUnchanged(current, seen);
  checkNoHiddenSiblings(current, isComplete);
  return update(ifMatch(seen));
}

/**
 * Saves a draft of `editor` over the values in `seen`. If the user has left the content alone, the key keeps the content in
 * `seen`, which can be newer than the one that the editor was opened with.
 */
export async function saveDraft(key, seen, draft) {
  if (draft.isDataChanged) return writeKey(key, seen, draft);
  if (seen.values.length === 0) throw notSent('this key has expired or was deleted');
  if (seen.values.length > 1) throw notSent('this key has siblings now. Cancel, and resolve them first');
  if (draft.isTypeChanged) return writeKey(key, seen, { ...draft, data: seen.values[0].data });
  if (!draft.isExpiryChanged) throw notSent('the form has no changes');
  return setTtl(key, seen, draft.ttlMs);
}

/** Explains a failed read. */
export function explainRead(error) {
  if (error.status === 401) return 'A valid client token is required.';
  if (error.status === 403) return 'This token may not read here. If it is limited to a prefix, search for that prefix.';
  return `${error.message}.`;
}

/** Explains a failed write, and whether it may have taken effect. */
export function explainWrite(error) {
  if (error.status === 0 || error.problem?.outcome === 'indeterminate') {
    return `${error.message}. The change may or may not have taken effect.`;
  }
  if (error.status === 412) return 'Nothing was changed, because someone else has changed this key. Review its current value.';
  if (error.status === 403 && !error.problem.parameter) return 'Nothing was changed: this token is read-only, or limited to other keys.';
  return `Nothing was changed: ${error.message}.`;
}
