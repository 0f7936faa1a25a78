// Tests what the store returns for removed nodes and ended tasks.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { isCanary } from '../../page/status.js';
import { apply, nodeLabel, readableTaskName } from '../../page/store.js';
import { node, service, task } from './objects.js';

const NOTHING = { nodes: [], services: [], tasks: [], events: [] };

it('a removed node keeps its name, and an unknown one gets a short ID', () => {
  const events = [{ type: 'node', action: 'remove', id: 'id-host3', name: 'host3' }];
  apply({ ...NOTHING, type: 'snapshot', nodes: [node('host1'), node('host2')], events });
  apply({ ...NOTHING, type: 'delta', removed: { ...NOTHING, nodes: ['id-host2'] } });
  assert.deepEqual(['id-host1', 'id-host2', 'id-host3', 'abcdefghijklmnopqrstuvwxy'].map(nodeLabel), [
    'host1',
    'host2 (removed)',
    'host3 (removed)',
    'abcdefghijkl (removed)',
  ]);
  assert.equal(readableTaskName('monitoring_agent.id-host2'), 'monitoring_agent.host2');
});

it("only the current tasks of a canary's slots are marked", () => {
  const web = service('web', { canary: { Slots: [2] } });
  const tasks = [1, 2].map((slot) => task('running', { id: `task-${slot}`, slot }));
  apply({ ...NOTHING, type: 'snapshot', services: [web], tasks });
  const marked = [...tasks, task('shutdown', { id: 'ended', slot: 2 })].map((task) => isCanary(task, web));
  assert.deepEqual(marked, [false, true, false]);
});
