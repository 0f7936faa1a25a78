// Tests which combinations of tasks make a job count as failed.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { jobFailure } from '../../src/jobs.js';
import { NOW, task } from './objects.js';

/** Returns one task per state, all in the same run and slot. */
const attempts = (run, ...states) => states.map((state) => task(state, { run }));
const failedRuns = (...runs) => jobFailure(runs.flat(), false)?.runs ?? 0;

it('a job that has not run, or whose last run completed, has not failed', () => {
  assert.equal(failedRuns(), 0);
  assert.equal(failedRuns(attempts(9, 'failed'), attempts(10, 'complete')), 0);
  assert.equal(failedRuns(attempts(1, 'failed', 'failed', 'complete')), 0);
});

it('counts the failed runs since the last complete one, and names the last failed task', () => {
  const last = task('rejected', { run: 4, since: NOW + 1 });
  const tasks = [attempts(1, 'failed'), attempts(2, 'complete'), attempts(3, 'failed'), attempts(4, 'failed'), last];
  assert.deepEqual(jobFailure(tasks.flat(), false), { runs: 2, isRetrying: false, task: last });
});

it('a run that is in progress or was replaced does not hide the previous failure', () => {
  assert.equal(failedRuns(attempts(1, 'failed'), attempts(2, 'running')), 1);
  assert.equal(failedRuns(attempts(1, 'failed'), attempts(2, 'shutdown')), 1);
  assert.equal(failedRuns(attempts(1, 'complete'), attempts(2, 'running')), 0);
});

it('a run that retries is failing from its second failure', () => {
  assert.equal(failedRuns(attempts(1, 'failed', 'running')), 0);
  assert.equal(jobFailure(attempts(1, 'failed', 'failed', 'pending'), false).isRetrying, true);
});

it('one failed slot fails the run, and only a global job has a slot per node', () => {
  const complete = task('complete', { run: 1 });
  assert.equal(failedRuns(complete, task('failed', { run: 1, slot: 1 })), 1);
  const elsewhere = task('failed', { run: 1, node: 'id-host2' });
  assert.equal(jobFailure([complete, elsewhere], false), null);
  assert.equal(jobFailure([complete, elsewhere], true).task, elsewhere);
});

it('ignores the tasks of a run that is being removed', () => {
  assert.equal(failedRuns(task('failed', { run: 1, desired: 'remove' })), 0);
});
