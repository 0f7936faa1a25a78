// Tests how advice, dates, names and settings are worded.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { advice } from '../../page/advice.js';
import { relative, shortImage, shortName, timestamp, withLocalTimes } from '../../page/format.js';
import { commandLine, exactDuration, healthCheck, restartPolicy, updatePolicy } from '../../page/settings.js';
import { NOW } from './objects.js';

it('splits advice into sentences, and separates the destructive ones', () => {
  const cause = 'no suitable node (1 node is down; 2 lack memory); it waits for its volume';
  assert.deepEqual(advice(cause, 'bring host4 back; to start empty: shoal volume forget data --node host4'), {
    causes: ['No suitable node (1 node is down; 2 lack memory).', 'It waits for its volume.'],
    fixes: ['Bring host4 back.'],
    destructive: ['To start empty: shoal volume forget data --node host4.'],
  });
});

it('a command in backticks stays in one sentence', () => {
  assert.deepEqual(advice('', 'Run `a; b`. If it is gone, run `shoal node rm x`. That abandons data.'), {
    causes: [],
    fixes: ['Run `a; b`.'],
    destructive: ['If it is gone, run `shoal node rm x`.', 'That abandons data.'],
  });
});

it('a cause never ends in a destructive command', () => {
  assert.deepEqual(advice('db.1 has no data; to give it up: shoal volume forget data', ''), {
    causes: ['db.1 has no data.'],
    fixes: [],
    destructive: ['To give it up: shoal volume forget data.'],
  });
});

it('a timestamp has the local date, with the offset that applied at that time', () => {
  process.env.TZ = 'Europe/Berlin';
  assert.equal(timestamp(Date.UTC(2030, 11, 31, 23, 0, 5, 999)), '2031-01-01 00:00:05');
  assert.equal(timestamp(Date.UTC(2030, 6, 1, 12)), '2030-07-01 14:00:00');
  assert.equal(
    withLocalTimes('2030-07-01T12:00:00Z, 2030-99-01T12:00:00Z'),
    '2030-07-01 14:00:00, 2030-99-01T12:00:00Z',
  );
});

it('a relative time tolerates a clock that is slightly behind', () => {
  assert.equal(relative(NOW - 180_000, NOW), '3 min ago');
  assert.equal(relative(NOW + 500, NOW), '0 s ago');
  assert.equal(relative(NOW + 7_200_000, NOW), 'in 2 h');
});

it('shortens images and anonymous volumes, but no other names', () => {
  assert.equal(shortImage('example.com:5000/shop/web:2@sha256:abc'), 'web:2');
  assert.equal(shortImage('redis'), 'redis');
  assert.equal(shortName('0123456789abcdef'.repeat(4)), '0123456789ab…');
  assert.equal(shortName('shop_database_backups'), 'shop_database_backups');
});

it('quotes the arguments that a shell would split or expand', () => {
  assert.equal(commandLine(['sh', '-c', "echo '$A'", '']), String.raw`sh -c 'echo '\''$A'\''' ''`);
});

it('does not round durations', () => {
  assert.deepEqual([0, 1e8, 1.5e9, 90e9, 3600e9].map(exactDuration), ['0s', '100ms', '1.5s', '1m30s', '1h']);
});

it('describes health checks', () => {
  assert.deepEqual(healthCheck(null), { command: '', details: "The image's, if it has one" });
  assert.deepEqual(healthCheck({ Test: ['NONE'], Retries: 3 }), { command: '', details: 'Disabled' });
  assert.deepEqual(healthCheck({ Test: ['CMD-SHELL', 'pg_isready -q'], Interval: 10e9, Retries: 3 }), {
    command: 'pg_isready -q',
    details: 'every 10s, unhealthy after 3 failures',
  });
});

it('describes update and restart policies', () => {
  const policy = { Parallelism: 1, Order: 'stop-first', Monitor: 5e9, FailureAction: 'pause', MaxFailureRatio: 0 };
  assert.equal(updatePolicy(policy), '1 task at a time, stop-first, monitor for 5s, pause on failure');
  assert.match(updatePolicy({ ...policy, Parallelism: 0, MaxFailureRatio: 0.2 }), /^All .* more than 20% fail$/);
  assert.equal(restartPolicy({ Condition: 'any', MaxAttempts: 0 }), 'After any exit');
  const limited = { Condition: 'on-failure', MaxAttempts: 3, Window: 60e9 };
  assert.equal(restartPolicy(limited), 'After a failure, at most 3 times in 1m');
});
