// Tests what the store returns for removed nodes and ended tasks.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { apply, liveAndEndedTasksOf, nodeLabel, readableTaskName, tasksOf } from '../../src/store.js';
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

it('the ended tasks of a job are not among its current tasks', () => {
  const job = service('report');
  const tasks = ['failed', 'running'].map((state) => task(state, { id: state, service: job.id, run: 1 }));
  apply({ ...NOTHING, type: 'snapshot', services: [job], tasks });
  assert.deepEqual(tasksOf(job), [tasks[1]]);
  assert.deepEqual(tasksOf(node('host1')), [tasks[1]]);
  assert.deepEqual(liveAndEndedTasksOf(job), tasks);
});
