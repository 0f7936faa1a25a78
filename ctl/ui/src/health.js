// Judges the state of nodes, services and tasks, and lists the swarm's problems with their causes and fixes.

/** @import {Service, SwarmNode, Task, VolumeRecord} from './types.js' */

import { count, sentence } from './format.js';
import { volumeRecords } from './queries.js';
import { allNodes, allServices, store, tasksOf } from './store.js';

/** How long a service may lack tasks before that is a problem. Tasks need time to start, more so in an update. */
const GRACE_MS = { steady: 10_000, updating: 60_000 };
/** A service is failing if this many of its tasks failed within this time. */
const FAILING = { tasks: 2, withinMs: 60_000 };
/** How many volumes the advice to remove a node names. */
const VOLUMES_NAMED_MAX = 10;

/** @typedef {'good' | 'busy' | 'warning' | 'bad' | 'neutral'} Tone */
/** @typedef {{tone: Tone, label: string}} Status */

/**
 * The cause and the fix of a problem with `explain` set come from the daemon, if it has any.
 * @typedef {{tone: Tone, subject: Service | SwarmNode | VolumeRecord, title: string, cause: string, fix: string,
 *   explain?: Service}} Problem
 */

/**
 * @param {SwarmNode} node
 * @returns {Status}
 */
export function nodeStatus(node) {
  if (node.state !== 'ready') return { tone: node.state === 'down' ? 'bad' : 'warning', label: node.state };
  if (node.managerStatus === 'unreachable') return { tone: 'bad', label: 'unreachable' };
  if (node.shortOf.length > 0) return { tone: 'warning', label: 'under pressure' };
  if (node.availability === 'active') return { tone: 'good', label: 'ready' };
  return { tone: 'neutral', label: node.availability === 'drain' ? 'drained' : 'paused' };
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
 * @param {Service} service
 * @returns {Status}
 */
export function serviceStatus(service) {
  if (service.update?.state.endsWith('paused')) return { tone: 'warning', label: 'update paused' };
  if (isUpdating(service) && isShort(service)) return { tone: 'warning', label: 'update waiting' };
  if (isUpdating(service))
    return { tone: 'busy', label: service.update?.state === 'updating' ? 'updating' : 'rolling back' };
  if (recentFailures(service).length >= FAILING.tasks) return { tone: 'bad', label: 'failing' };
  if (isShort(service))
    return service.running === 0 ? { tone: 'bad', label: 'not running' } : { tone: 'warning', label: 'degraded' };
  if (isJob(service)) {
    if (service.running > 0) return { tone: 'busy', label: 'running' };
    return { tone: 'neutral', label: service.nextRun === null ? 'idle' : 'scheduled' };
  }
  if (service.running < service.desired) return { tone: 'busy', label: 'starting' };
  return service.desired === 0 ? { tone: 'neutral', label: 'no tasks' } : { tone: 'good', label: 'running' };
}

/** @param {Service} service */
function isShort(service) {
  const since = store.shortSince.get(service.id);
  if (since === undefined) return false;
  if (tasksOf(service).some((task) => task.state === 'pending' && task.error)) return true;
  if (isJob(service)) return false;
  // A rolling update lacks some task all the time, so only a task that stays behind counts.
  if (!isUpdating(service)) return Date.now() - since > GRACE_MS.steady;
  const isBehind = (/** @type {Task} */ task) =>
    task.state !== 'running' && Date.now() - task.since > GRACE_MS.updating;
  return tasksOf(service).some(isBehind);
}

/** The failures among the events `of`, cached until the events change. */
let failures = { of: store.events, list: store.events };

/** @param {Service} service */
function recentFailures(service) {
  if (failures.of !== store.events) {
    const hasFailed = (/** @type {string | undefined} */ state) => state === 'failed' || state === 'rejected';
    const list = store.events.filter((event) => event.type === 'task' && hasFailed(event.attributes['state.new']));
    failures = { of: store.events, list };
  }
  const since = Date.now() - FAILING.withinMs;
  return failures.list.filter((event) => event.time > since && event.attributes['service.id'] === service.id);
}

/**
 * Returns all problems, the worst first.
 * @returns {Problem[]}
 */
export function allProblems() {
  const problems = [
    ...allNodes().flatMap(nodeProblems),
    ...volumeProblems(),
    ...allServices().flatMap(serviceProblems),
  ];
  return problems.sort((a, b) => Number(b.tone === 'bad') - Number(a.tone === 'bad'));
}

/**
 * @param {SwarmNode} node
 * @returns {Problem[]}
 */
export function nodeProblems(node) {
  const name = node.hostname;
  const check = `Check that shoald runs on ${name} and that TCP port 2377 is open between it and the managers.`;
  if (node.state !== 'ready') {
    const remove = node.role === 'manager' ? 'demote and remove it' : 'remove it';
    const title = node.state === 'down' ? `${name} is down` : `${name} is not connected`;
    const cause = sentence(node.message || 'The leader receives no heartbeats from it');
    const fix = `${check} If it is gone for good, ${remove}.${removalWarning(node)}`;
    return [{ tone: nodeStatus(node).tone, subject: node, title, cause, fix }];
  }
  if (node.managerStatus === 'unreachable') {
    const cause = 'The leader cannot reach this manager, so it does not count towards the quorum.';
    return [{ tone: 'bad', subject: node, title: `${name} is unreachable`, cause, fix: check }];
  }
  if (node.shortOf.length === 0) return [];
  const resources = node.shortOf.map((resource) => (resource === 'processors' ? 'CPU' : resource)).join(' and ');
  const fix = node.shortOf.includes('disk')
    ? `Free disk space on ${name}, for example with shoal system prune.`
    : 'Give its busiest services reservations and limits, or add a node.';
  const cause = 'The node reports resource pressure, so the scheduler prefers other nodes.';
  return [{ tone: 'warning', subject: node, title: `${name} is short of ${resources}`, cause, fix }];
}

/** @param {SwarmNode} node */
function removalWarning(node) {
  const names = (volumeRecords().data ?? [])
    .filter((record) => record.NodeID === node.id)
    .map(({ Name, User }) => (User ? `${Name} of ${User}` : Name));
  if (names.length === 0) return '';
  const more = names.length > VOLUMES_NAMED_MAX ? ` and ${names.length - VOLUMES_NAMED_MAX} more` : '';
  return ` Removing it abandons the data in these volumes: ${names.slice(0, VOLUMES_NAMED_MAX).join(', ')}${more}.`;
}

/**
 * Lists the copies of volumes that tasks have left behind.
 * @param {Service} [service] Selects those of one service.
 * @returns {Problem[]}
 */
export function volumeProblems(service) {
  return (volumeRecords().data ?? [])
    .filter((record) => record.Problem && (!service || record.Service === service.name))
    .map((record) => {
      const [cause = '', ...fixes] = (record.Problem ?? '').split('; ');
      const title = `${record.User} left its volume ${record.Name} behind on ${record.Hostname}`;
      return { tone: 'bad', subject: record, title, cause, fix: fixes.join('; ') };
    });
}

/**
 * @param {Service} service
 * @returns {Problem[]}
 */
export function serviceProblems(service) {
  const { name, update, running, desired } = service;
  const failed = recentFailures(service);
  if (update?.state.endsWith('paused')) {
    const title = `The ${update.state === 'paused' ? 'update' : 'rollback'} of ${name} is paused`;
    const fix = 'Read the errors in its task history, then change the image or roll back.';
    return [{ tone: 'warning', subject: service, title, cause: sentence(update.message), fix }];
  }
  if (failed.length >= FAILING.tasks) {
    const last = failed.at(-1)?.attributes.error;
    const cause = sentence(`${count(failed.length, 'task')} failed in the last minute${last ? `: ${last}` : ''}`);
    const fix = 'Read its logs and its task history. If a change caused this, roll back.';
    return [{ tone: 'bad', subject: service, title: `The tasks of ${name} keep failing`, cause, fix }];
  }
  if (!isShort(service)) return [];
  return [
    {
      tone: running === 0 ? 'bad' : 'warning',
      subject: service,
      title: `${name} has ${running} of ${count(desired, 'task')} running`,
      cause: 'Some of its tasks have not started.',
      fix: 'Open the service to see its tasks and logs.',
      explain: service,
    },
  ];
}
