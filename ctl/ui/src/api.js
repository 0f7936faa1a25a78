// Sends requests to `shoal ui`.
//
// A browser sends the session cookie to every port of the host, so each request also carries a key from localStorage,
// which only this origin can read.

const KEY = 'shoal-key';

export class ApiError extends Error {
  /**
   * @param {number} status Zero if there was no response.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Stores the key that the sign-in link put in the URL, and removes it from there.
 * @returns {boolean} Whether the page was opened with a link that is no longer valid.
 */
export function completeSignIn() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  const key = fragment.get('key');
  if (key) localStorage.setItem(KEY, key);
  if (key || fragment.has('expired')) history.replaceState(null, '', location.pathname);
  return fragment.has('expired');
}

/**
 * @param {string} path
 * @param {RequestInit} options
 */
async function send(path, options) {
  const headers = { 'X-Shoal-Key': localStorage.getItem(KEY) ?? '', ...options.headers };
  const response = await fetch(`/api${path}`, { ...options, headers }).catch(() => {
    throw new ApiError(0, 'shoal ui is not responding. Check that it is still running.');
  });
  if (response.ok) return response;
  const body = await response.json().catch(() => ({}));
  throw new ApiError(response.status, body.message ?? `${response.status} ${response.statusText}`);
}

/**
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {Promise<any>}
 */
export async function get(path, signal) {
  return (await send(path, { signal })).json();
}

/**
 * @param {string} path
 * @param {object} body
 * @returns {Promise<any>}
 */
export async function post(path, body) {
  const options = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) };
  return (await send(path, options)).json();
}

/**
 * Passes each JSON line of a response to `receive`, until the response ends.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {(line: any) => void} receive
 * @param {() => void} [opened]
 */
export async function follow(path, signal, receive, opened) {
  const { body } = await send(path, { signal });
  opened?.();
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  let partial = '';
  for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
    const lines = chunk.value.split('\n');
    lines[0] = partial + lines[0];
    partial = lines.pop() ?? '';
    for (const line of lines) if (line) receive(JSON.parse(line));
  }
}

/** @param {unknown} error */
export function errorText(error) {
  return error instanceof Error ? error.message : String(error);
}
