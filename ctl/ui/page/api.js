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
 * @param {AbortSignal} [signal]
 * @param {object} [json] The body of a POST request.
 */
async function send(path, signal, json) {
  const options = json && {
    method: 'POST',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(json),
  };
  const headers = { 'X-Shoal-Key': localStorage.getItem(KEY) ?? '', ...options?.headers };
  const response = await fetch(`/api${path}`, { ...options, headers, signal }).catch(() => {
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
  return (await send(path, signal)).json();
}

/**
 * @param {string} path
 * @param {object} body
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function post(path, body, signal) {
  return (await send(path, signal, body)).json();
}

/**
 * Passes each JSON line of a response to `receive`, until the response ends.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {(line: any) => unknown} receive May return a promise, which delays further reading.
 * @param {{opened?: () => void, body?: object}} [options]
 */
export async function follow(path, signal, receive, { opened, body } = {}) {
  const response = await send(path, signal, body);
  opened?.();
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let partial = '';
  for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
    const lines = chunk.value.split('\n');
    lines[0] = partial + lines[0];
    partial = lines.pop() ?? '';
    await Promise.all(lines.filter(Boolean).map((line) => receive(JSON.parse(line))));
  }
}

/** @param {unknown} error */
export function errorText(error) {
  return error instanceof Error ? error.message : String(error);
}
