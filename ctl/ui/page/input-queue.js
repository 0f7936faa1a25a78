// Sends a terminal's input one request at a time, because concurrent requests can overtake each other.

/** @import {TerminalInput} from './types.js' */

/** A byte takes up to four characters of JSON, and the server accepts 16 KiB. */
const REQUEST_BYTES_MAX = 4000;
/** About 1 MB of pasted text. */
const QUEUED_REQUESTS_MAX = 256;

/**
 * Returns a function that queues input. Nothing is sent after a failure, because a command could have a gap.
 * @param {(input: TerminalInput) => Promise<unknown>} send
 * @param {(error: unknown) => void} fail
 * @returns {(input: TerminalInput) => void}
 */
export function inputQueue(send, fail) {
  /** @type {TerminalInput[]} */
  const queue = [];
  let isSending = false;
  let hasFailed = false;
  const stop = (/** @type {unknown} */ error) => {
    hasFailed = true;
    queue.length = 0;
    fail(error);
  };
  const drain = async () => {
    isSending = true;
    for (let input = queue.shift(); input; input = queue.shift()) await send(input).catch(stop);
    isSending = false;
  };
  return (input) => {
    if (hasFailed) return;
    if ('size' in input) {
      if ('size' in (queue.at(-1) ?? {})) queue.pop();
      queue.push(input);
    } else {
      for (const byte of input.bytes) {
        const last = queue.at(-1);
        if (last && 'bytes' in last && last.bytes.length < REQUEST_BYTES_MAX) last.bytes.push(byte);
        else queue.push({ bytes: [byte] });
      }
    }
    if (queue.length > QUEUED_REQUESTS_MAX) stop(new Error('more than 1 MB of input was waiting for the shell'));
    else if (!isSending) void drain();
  };
}
