// Works out from a job's tasks whether its runs fail. The daemon reports the outcome of a run only as text.

/** @import {Task} from './types.js' */

import { groupBy } from './group-by.js';

/** A run that is still retrying counts as failing after this many failed attempts of one task. */
const FAILED_ATTEMPTS_MIN = 2;

/**
 * `runs` counts the latest runs that failed in a row, among those that the swarm keeps. `task` failed last.
 * @typedef {{runs: number, isRetrying: boolean, task: Task}} JobFailure
 */

/** @param {Task} task */
export function hasFailed(task) {
  return ['failed', 'rejected', 'orphaned'].includes(task.state);
}

/**
 * Returns whether the task should run or still runs.
 * @param {Task} task
 */
export function isLive(task) {
  const hasEnded = hasFailed(task) || ['complete', 'shutdown', 'remove'].includes(task.state);
  return !hasEnded || ['ready', 'running'].includes(task.desired);
}

/**
 * Returns `null` unless the latest run with an outcome failed. A run in progress does not hide the previous failure.
 * @param {Task[]} tasks The job's live and ended tasks.
 * @param {boolean} isGlobal Whether it has a task per node. Otherwise it has numbered slots, from zero.
 * @returns {JobFailure | null}
 */
export function jobFailure(tasks, isGlobal) {
  const kept = tasks.filter((task) => task.desired !== 'remove');
  const newestFirst = [...groupBy(kept, (task) => task.run ?? 0)].sort(([a], [b]) => b - a);
  /** @type {JobFailure | null} */
  let failure = null;
  for (const [, run] of newestFirst) {
    const slots = [...groupBy(run, (task) => (isGlobal ? task.node : task.slot)).values()];
    const [task] = slots.flatMap(lastingFailures).sort((a, b) => b.since - a.since);
    if (task) {
      failure ??= { runs: 0, isRetrying: run.some(isLive), task };
      failure.runs += 1;
    } else if (slots.every(isComplete)) {
      break;
    }
  }
  return failure;
}

/** @param {Task[]} attempts */
function isComplete(attempts) {
  return attempts.some((task) => task.state === 'complete');
}

/**
 * Returns the failed attempts of one slot, unless a retry has succeeded or the first one is in progress.
 * @param {Task[]} attempts
 */
function lastingFailures(attempts) {
  const failed = attempts.filter(hasFailed);
  const isFirstRetry = attempts.some(isLive) && failed.length < FAILED_ATTEMPTS_MIN;
  return isComplete(attempts) || isFirstRetry ? [] : failed;
}
