// Tests the lines and axes of charts.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { scale, steps, ticks } from '../../page/components/chart.js';

it('a missing point or value leaves a gap, and a single point is still drawn', () => {
  const points = Object.entries({ 0: 1, 10: 2, 40: 0, 50: null, 60: 4 }).map(([time, y]) => ({ time: +time, y }));
  assert.equal(
    steps((point) => point.y, 4, { start: 0, end: 100, step: 10, points }),
    'M0.00,75.0H10.00V50.0H20.00' + 'M40.00,100.0H50.00' + 'M60.00,0.0H70.00',
  );
});

it('a scale is round and holds the data', () => {
  const tops = [0, 3, 10, 11, 81].map((value) => scale(value, { least: 2 }));
  assert.deepEqual(tops, [2, 4, 10, 20, 100]);
  assert.equal(scale(3000, { least: 1024, isBinary: true }), 4096);
});

it('ticks are at local midnight, also across a change of the offset', () => {
  process.env.TZ = 'Europe/Berlin';
  const found = ticks({ start: Date.UTC(2030, 2, 30, 12), end: Date.UTC(2030, 3, 1, 12), tickMinutes: 24 * 60 });
  assert.deepEqual(
    found.map(({ time }) => time),
    [Date.UTC(2030, 2, 30, 23), Date.UTC(2030, 2, 31, 22)],
  );
});
