import assert from 'node:assert/strict';
import { test } from 'node:test';

import { diagnoseRoutes } from '../../src/diagnosis.js';

test('reports each host once, and only the proxies of ready nodes', () => {
  const route = (Host, State, Problem) => ({ Host, URL: `https://${Host}`, Certificate: { State, Problem } });
  const Routes = [
    route('a', 'valid', ''),
    route('b', 'valid', 'refused'),
    route('c', 'failed', 'off'),
    route('c', 'failed', 'off'),
    { Host: 'd', Certificate: null },
    { Host: 'e', URL: 'http://e', Certificate: null, Problem: 'failed' },
  ];
  const Nodes = ['ready', 'down'].map((name) => ({ NodeID: name, Hostname: name, Error: 'port 80 is taken' }));
  const problems = diagnoseRoutes({ Routes, Nodes }, new Map(['ready', 'down'].map((state) => [state, { state }])));
  assert.deepEqual(
    problems.map(({ tone, cause }) => `${tone}: ${cause}`),
    ['warning: refused', 'bad: off', 'bad: failed', 'bad: port 80 is taken'],
  );
});
