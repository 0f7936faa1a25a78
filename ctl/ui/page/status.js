// Labels the state of nodes, services and tasks. The managers decide what is a problem, and a subject that has one is
// labelled with it, so that it never looks healthy.

/** @import {Service, SwarmNode, Task} from './types.js' */

import { problemStatus, problemsOf } from './problems.js';
import { store } from './store.js';

/** How long the result of an update stays on screen after it started. */
const UPDATE_SHOWN_MS = 10 * 60_000;

/** @typedef {'good' | 'busy' | 'warning' | 'bad' | 'neutral'} Tone */
/** @typedef {{tone: Tone, label: string}} Status */

/**
 * @param {SwarmNode} node
 * @returns {Status}
 */
export function nodeStatus(node, problems = problemsOf('node', node.id)) {
  if (node.state !== 'ready') return { tone: node.state === 'down' ? 'bad' : 'warning', label: node.state };
  if (problems[0]) return problemStatus(problems[0]);
  if (node.availability === 'active') return { tone: 'good', label: 'ready' };
  return { tone: 'neutral', label: node.availability === 'drain' ? 'drained' : 'paused' };
}

/**
 * @param {Service} service
 * @returns {Status}
 */
export function serviceStatus(service, problems = problemsOf('service', service.name)) {
  const [problem] = problems;
  const status = activity(service);
  // Progress says more than a notice does.
  return !problem || (problem.Severity === 'info' && status.tone === 'busy') ? status : problemStatus(problem);
}

/**
 * @param {Service} service
 * @returns {Status}
 */
function activity(service) {
  if (service.autoscale?.Asleep) return { tone: 'neutral', label: 'asleep' };
  if (service.update?.state.endsWith('paused')) return { tone: 'warning', label: 'paused' };
  if (service.canary) return { tone: 'busy', label: 'canary' };
  if (isUpdating(service))
    return { tone: 'busy', label: service.update?.state === 'updating' ? 'updating' : 'rolling back' };
  if (isJob(service)) {
    if (service.running > 0) return { tone: 'busy', label: 'running' };
    return { tone: 'neutral', label: service.nextRun === null ? 'idle' : 'scheduled' };
  }
  if (service.running < service.desired) return { tone: 'busy', label: 'starting' };
  return service.desired === 0 ? { tone: 'neutral', label: 'no tasks' } : { tone: 'good', label: 'running' };
}

/**
 * @param {Task} task
 * @returns {Status}
 */
export function taskStatus({ state, desired, error, node }) {
  if (['failed', 'rejected', 'orphaned'].includes(state)) return { tone: 'bad', label: state };
  if (['complete', 'shutdown', 'remove'].includes(state)) return { tone: 'neutral', label: state };
  if (store.nodes.get(node)?.state === 'down') return { tone: 'bad', label: 'node down' };
  if (state === 'running') {
    return ['shutdown', 'remove'].includes(desired)
      ? { tone: 'neutral', label: 'stopping' }
      : { tone: 'good', label: state };
  }
  return { tone: error ? 'warning' : 'busy', label: state };
}

/** @param {Service} service */
export function isJob(service) {
  return service.mode.endsWith('job');
}

/** @param {Service} service */
export function isUpdating(service) {
  return service.update?.state === 'updating' || service.update?.state === 'rollback_started';
}

/**
 * @param {Task} task
 * @param {Service | undefined} service
 */
export function isCanary(task, service) {
  // An ended task in the same slot may be of an earlier version.
  return store.tasks.has(task.id) && Boolean(service?.canary?.Slots.includes(task.slot));
}

/**
 * Returns the colour of a service's rollout, or `null` if it is not worth showing. A finished update says nothing about
 * the service's health, so it is shown only while the service is healthy.
 * @param {Service} service
 * @param {Status} status
 * @param {number} now
 * @returns {Tone | null}
 */
export function rolloutTone({ update }, status, now) {
  if (!update) return null;
  if (!update.state.endsWith('completed')) return status.tone;
  if (status.tone !== 'good' || now - (update.startedAt ?? 0) > UPDATE_SHOWN_MS) return null;
  return update.state === 'completed' ? 'good' : 'neutral';
}
