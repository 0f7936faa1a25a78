// Tests the order and the bounds of a terminal's input.

import assert from 'node:assert/strict';
import { it } from 'node:test';
import { setImmediate } from 'node:timers/promises';

import { inputQueue } from '../../page/input-queue.js';

const bytes = (length) => ({ bytes: Array(length).fill(255) });

it('merges waiting input and splits a long paste, in order', async () => {
  const sent = [];
  const push = inputQueue(async (input) => sent.push(input), assert.fail);
  [bytes(1), bytes(2), bytes(4000), { size: 1 }, { size: 2 }, bytes(3)].forEach(push);
  assert.equal(sent.length, 1);
  await setImmediate();
  assert.deepEqual(sent, [bytes(1), bytes(4000), bytes(2), { size: 2 }, bytes(3)]);
});

it('sends nothing after a failure or an overflow', async (test) => {
  for (const [length, requests] of [
    [5000, 1],
    [1_100_000, 0],
  ]) {
    const send = test.mock.fn(() => Promise.reject(new Error('closed')));
    const fail = test.mock.fn();
    const push = inputQueue(send, fail);
    push(bytes(length));
    await setImmediate();
    push(bytes(1));
    assert.deepEqual([send.mock.callCount(), fail.mock.callCount()], [requests, 1]);
  }
});
