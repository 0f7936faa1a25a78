// Keeps the stream of changes from `shoal ui` open, and reconnects when it breaks.

/** @import {Message} from './types.js' */

import { ApiError, follow } from './api.js';
import { redraw } from './redraw.js';
import { apply } from './store.js';

const RETRY_MS = 1000;
/** Four of the server's heartbeats. */
const SILENCE_MS = 20_000;

export const connection = {
  /** @type {'connecting' | 'live' | 'disconnected' | 'signed-out'} */
  state: 'connecting',
  error: '',
};

let current = new AbortController();

/**
 * Follows the swarm while the page is visible. A hidden tab lets go, because a browser opens only six connections to
 * one server.
 */
export function connect() {
  const restart = () => {
    current.abort();
    current = new AbortController();
    if (!document.hidden) void run(current.signal);
  };
  document.addEventListener('visibilitychange', restart);
  restart();
}

/** @param {AbortSignal} signal */
async function run(signal) {
  while (!signal.aborted) {
    const error = await followUntilSilent(signal).catch((error) => error);
    if (signal.aborted) return;
    if (error instanceof ApiError && error.status === 401) return set('signed-out', '');
    set('disconnected', error instanceof ApiError ? error.message : 'The connection to shoal ui was lost.');
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/**
 * Gives up on a stream without heartbeats, because a tunnel can die without closing its connections.
 * @param {AbortSignal} signal
 */
async function followUntilSilent(signal) {
  const silence = new AbortController();
  let timer = setTimeout(() => silence.abort(), SILENCE_MS);
  const receiveInTime = (/** @type {Message} */ message) => {
    clearTimeout(timer);
    timer = setTimeout(() => silence.abort(), SILENCE_MS);
    receive(message);
  };
  await follow('/stream', AbortSignal.any([signal, silence.signal]), receiveInTime);
}

/** @param {Message} message */
function receive(message) {
  if (message.type === 'status') return set(message.error === null ? 'live' : 'disconnected', message.error ?? '');
  apply(message);
  set('live', '');
}

/**
 * @param {typeof connection.state} state
 * @param {string} error
 */
function set(state, error) {
  Object.assign(connection, { state, error });
  redraw();
}
