// Tests how the managers' problems are assigned to subjects and condensed, and the labels of healthy subjects.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { condense, historyOf, problemsOf } from '../../page/problems.js';
import { nodeStatus, rolloutTone, serviceStatus } from '../../page/status.js';
import { NOW, node, service } from './objects.js';

const subject = (Kind, Name, fields) => ({ Kind, Name, ID: `id-${Name}`, ...fields });
const web = subject('service', 'web', { Service: 'web', Stack: 'shop' });
const problem = (Rule, Subject, fields) => ({ Rule, Subject, Severity: 'critical', State: 'firing', ...fields });

it('a subject has its own problems, those of its parts, and those that affect it', () => {
  const lost = problem('node_down', subject('node', 'host2'), { Affected: [web] });
  const left = problem('volume_left_behind', subject('volume', 'rows', { Service: 'db', Stack: 'shop' }));
  const all = [lost, left];
  assert.deepEqual(problemsOf('node', 'id-host2', all), [lost]);
  assert.deepEqual(problemsOf('service', 'web', all), [lost]);
  assert.deepEqual(problemsOf('service', 'db', all), [left]);
  assert.deepEqual(problemsOf('stack', 'shop', all), all);
  assert.deepEqual(problemsOf('service', 'shop', all), []);
});

it("a service's history has the releases of its stack, but not the problems of its neighbours", () => {
  const release = problem('release', subject('stack', 'shop', { Stack: 'shop' }));
  const all = [release, problem('crash_loop', web), problem('release', subject('stack', 'wiki', { Stack: 'wiki' }))];
  assert.deepEqual(historyOf(service('db', { stack: 'shop' }), all), [release]);
});

it('a subject with a problem never looks healthy, even if that is new, silenced or clearing', () => {
  const status = (fields) => serviceStatus(service('web'), [problem('out_of_memory', web, fields)]);
  assert.deepEqual(serviceStatus(service('web'), []), { tone: 'good', label: 'running' });
  assert.deepEqual(status({ State: 'pending', SilencedUntil: 'later' }), { tone: 'bad', label: 'out of memory' });
  assert.deepEqual(status({ State: 'recovering' }), { tone: 'warning', label: 'recovering' });
  const filling = problem('disk_filling_up', subject('node', 'host1'), { Severity: 'warning' });
  assert.deepEqual(nodeStatus(node('host1'), [filling]), { tone: 'warning', label: 'disk filling up' });
});

it('without a list of problems, a subject that lacks something is still not shown as good', () => {
  assert.equal(serviceStatus(service('web', { running: 0 }), []).tone, 'busy');
  assert.equal(serviceStatus(service('web', { update: { state: 'paused' } }), []).tone, 'warning');
  assert.equal(nodeStatus(node('host1', { state: 'down' }), []).tone, 'bad');
});

it('condenses only nodes and services with the same rule and cause', () => {
  const waiting = (name, Cause, fields) => problem('tasks_pending', subject('service', name), { Cause, ...fields });
  const all = [
    waiting('a', 'no memory'),
    waiting('b', 'no label'),
    waiting('c', 'no memory'),
    waiting('d', 'no memory', { SilencedUntil: 'later' }),
    ...['e', 'f'].map((name) => problem('volume_left_behind', subject('volume', name), { Cause: 'moved' })),
  ];
  const names = condense(all).map((group) => group.map((each) => each.Subject.Name).join(''));
  assert.deepEqual(names, ['ac', 'b', 'd', 'e', 'f']);
});

it('a finished update is shown only while it is recent and the service is healthy', () => {
  const tone = (state, running, age = 0) => {
    const db = service('db', { running, update: { state, startedAt: NOW - age } });
    return rolloutTone(db, serviceStatus(db, []), NOW);
  };
  assert.equal(tone('completed', 1), 'good');
  assert.equal(tone('completed', 0), null);
  assert.equal(tone('completed', 1, 3_600_000), null);
  assert.equal(tone('rollback_completed', 1), 'neutral');
  assert.equal(tone('updating', 1), 'busy');
});
