// Fetches and caches data that is not in the stream of changes, such as explanations and usage.
//
// A screen requests its data each time it is drawn, which happens at least once a second. An entry that the last draw
// did not request is cancelled and removed from the cache.

import { errorText, get } from './api.js';
import { redraw } from './redraw.js';

const RETRY_MS = 3000;
/** A request is not repeated for this many times its own duration, so that a large swarm is asked less often. */
const REST_FACTOR = 3;

/** @type {Map<string, {value: any, abort: AbortController, isUsed: boolean}>} */
const kept = new Map();

/**
 * Returns the value for `key`, calling `create` if the previous drawing did not use that key.
 * @template T
 * @param {string} key
 * @param {(signal: AbortSignal) => T} create The signal fires when the value is forgotten.
 * @returns {T}
 */
export function keep(key, create) {
  let entry = kept.get(key);
  if (!entry) {
    const abort = new AbortController();
    kept.set(key, (entry = { value: create(abort.signal), abort, isUsed: true }));
  }
  entry.isUsed = true;
  return entry.value;
}

/** Forgets the values that were not asked for since the previous call. */
export function forgetUnused() {
  for (const [key, entry] of kept) {
    if (!entry.isUsed) {
      entry.abort.abort();
      kept.delete(key);
    }
    entry.isUsed = false;
  }
}

/**
 * `data` is the last successful response, and `error` is empty unless the last request failed.
 * @template T
 * @typedef {{data: T | undefined, error: string}} Resource
 */

/**
 * Returns the latest response for `key`, and requests it again when it is due.
 * @param {string} key
 * @param {object} options
 * @param {string} [options.path] What the next request is for, if not `key`.
 * @param {number} [options.retry] Milliseconds from a failure to the next request.
 * @param {number} [options.every] Milliseconds between requests while `revision` stays the same.
 * @param {unknown} [options.revision] A new value causes a new request.
 * @param {number} [options.rest] The minimum milliseconds between requests.
 * @param {(data: any) => void} [options.received]
 * @returns {Resource<any>}
 */
export function load(key, { path = key, retry = RETRY_MS, every = Infinity, revision, rest = 0, received }) {
  const state = keep(key, (signal) => {
    return { signal, data: undefined, error: '', revision, isLoading: false, finished: -Infinity, took: 0 };
  });
  const idle = performance.now() - state.finished;
  const isDue = state.revision !== revision || idle >= (state.error ? retry : every);
  if (isDue && !state.isLoading && idle >= Math.max(rest, state.took * REST_FACTOR)) {
    const started = performance.now();
    Object.assign(state, { isLoading: true, revision });
    get(path, state.signal)
      .then((data) => {
        received?.(data);
        Object.assign(state, { data, error: '' });
      })
      .catch((error) => (state.error = errorText(error)))
      .finally(() => {
        Object.assign(state, { isLoading: false, finished: performance.now(), took: performance.now() - started });
        redraw();
      });
  }
  return state;
}
