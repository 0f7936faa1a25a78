// Decides the status of nodes and services, and describes their problems. These functions are pure: `health.js` gives
// them the store's contents and the time.

/** @import {JobFailure} from './jobs.js' */
/** @import {Protection, Route, RouteList, Service, SwarmEvent, SwarmNode, Task, VolumeRecord} from './types.js' */

import { count, number, timestamp } from './format.js';
import { groupBy } from './group-by.js';
import { isLive, jobFailure } from './jobs.js';

/** How long a service may lack tasks before that is a problem. Tasks need time to start, more so in an update. */
const GRACE_MS = { steady: 10_000, updating: 60_000 };
/** A service is failing if this many of its tasks failed within this time. */
const FAILING = { tasks: 2, withinMs: 60_000 };
/** How long the result of an update stays on screen after it started. */
const UPDATE_SHOWN_MS = 10 * 60_000;
/** How many volumes the advice to remove a node names. */
const VOLUMES_NAMED_MAX = 10;

/** The names of the resources for which a node's processes can wait. */
const STALLS = new Map([
  ['processors', 'CPU'],
  ['memory', 'memory'],
  ['disk', 'disk I/O'],
]);

/** @typedef {'good' | 'busy' | 'warning' | 'bad' | 'neutral'} Tone */
/** @typedef {{tone: Tone, label: string}} Status */
/** @typedef {Service | SwarmNode | VolumeRecord | Route | Protection} Subject */

/**
 * @typedef {object} Problem
 * @property {Tone} tone
 * @property {Subject[]} subjects One, except in the result of `groupProblems`.
 * @property {string} title
 * @property {string} cause
 * @property {string} fix
 * @property {Service} [explain] The daemon's explanation of this service replaces the cause and the fix.
 * @property {{title: string, cause: string, fix: string}} [plural] The texts for several subjects with this problem.
 *   Their number precedes the title.
 */

/**
 * @typedef {object} Observations
 * @property {Task[]} tasks The live tasks, and the ended ones of a job.
 * @property {SwarmEvent[]} failures The events of failed tasks, oldest first.
 * @property {number | undefined} shortSince Since when the service has had too few running tasks.
 * @property {number} now
 */

/** @typedef {{status: Status, problem?: Problem}} Diagnosis */

/**
 * @param {SwarmNode} node
 * @returns {Status}
 */
export function nodeStatus(node) {
  if (node.state !== 'ready') return { tone: node.state === 'down' ? 'bad' : 'warning', label: node.state };
  if (node.managerStatus === 'unreachable') return { tone: 'bad', label: 'unreachable' };
  if (hasFullDisk(node)) return { tone: 'bad', label: 'disk full' };
  if (node.shortOf.length > 0) return { tone: 'warning', label: 'under pressure' };
  if (reportsFault(node)) return { tone: 'warning', label: 'degraded' };
  if (node.availability === 'active') return { tone: 'good', label: 'ready' };
  return { tone: 'neutral', label: node.availability === 'drain' ? 'drained' : 'paused' };
}

/** @param {SwarmNode} node */
export function hasFullDisk(node) {
  return node.shortOf.includes('disk-space');
}

/**
 * A ready node's message lists network faults and clock skew. During a drain, it also has the progress.
 * @param {SwarmNode} node
 */
function reportsFault(node) {
  return node.message !== '' && node.availability !== 'drain';
}

/**
 * @param {SwarmNode} node
 * @param {VolumeRecord[]} records
 * @param {Protection[]} slots
 * @returns {Problem[]}
 */
export function diagnoseNode(node, records, slots = []) {
  if (node.state !== 'ready') return [disconnected(node, records, slots)];
  const problems = [];
  if (node.managerStatus === 'unreachable') problems.push(unreachable(node));
  if (hasFullDisk(node)) problems.push(fullDisk(node));
  if (node.shortOf.some((resource) => STALLS.has(resource))) problems.push(underPressure(node));
  if (reportsFault(node)) problems.push(fault(node));
  return problems;
}

/** @param {string} host */
function checkDaemon(host) {
  return `Check that shoald runs on ${host} and that TCP port 2377 is open between it and the managers.`;
}

/**
 * @param {SwarmNode} node
 * @param {VolumeRecord[]} records
 * @param {Protection[]} slots
 * @returns {Problem}
 */
function disconnected(node, records, slots) {
  const state = node.state === 'down' ? 'down' : 'not connected';
  const cause = node.message || 'The leader receives no heartbeats';
  const remove = node.role === 'manager' ? 'demote it and remove it' : 'remove it';
  const recovery = recoveryAdvice(slots.filter((slot) => slot.Service && slot.Node === node.hostname));
  const removal = `If it is gone for good, ${remove} with shoal node rm.${removalWarning(node, records)}`;
  return {
    tone: nodeStatus(node).tone,
    subjects: [node],
    title: `${node.hostname} is ${state}`,
    cause,
    fix: `${checkDaemon(node.hostname)}${recovery} ${removal}`,
    plural: {
      title: `nodes are ${state}`,
      cause,
      fix: `${checkDaemon('each node')} Before you remove one, open it to see which volumes that abandons, and how to recover them.`,
    },
  };
}

/**
 * Names the copy from which each slot can get its data back. This precedes any advice that gives up data.
 * @param {Protection[]} slots
 */
function recoveryAdvice(slots) {
  const lines = slots.map(({ Subject, Standby, StandbyNode, Backup }) => {
    const point = Standby ?? Backup;
    if (!point) return '';
    const [copy, command] = Standby
      ? [`standby copy on ${StandbyNode}`, 'service failover']
      : ['backup', 'backup restore'];
    const time = timestamp(Date.parse(point.Time));
    return ` To recover ${Subject} from its ${copy}, made at ${time}, run shoal ${command} ${Subject}.`;
  });
  return lines.join('');
}

/**
 * @param {SwarmNode} node
 * @param {VolumeRecord[]} records
 */
function removalWarning(node, records) {
  const names = records
    .filter((record) => record.NodeID === node.id)
    .map(({ Name, User }) => (User ? `${Name} of ${User}` : Name));
  if (names.length === 0) return '';
  const more = names.length > VOLUMES_NAMED_MAX ? ` and ${names.length - VOLUMES_NAMED_MAX} more` : '';
  return ` Removing it abandons the data in these volumes: ${names.slice(0, VOLUMES_NAMED_MAX).join(', ')}${more}.`;
}

/**
 * @param {SwarmNode} node
 * @returns {Problem}
 */
function unreachable(node) {
  const cause = 'A manager that the leader cannot reach does not count towards the quorum.';
  return {
    tone: 'bad',
    subjects: [node],
    title: `${node.hostname} is unreachable`,
    cause,
    fix: checkDaemon(node.hostname),
    plural: { title: 'managers are unreachable', cause, fix: checkDaemon('each manager') },
  };
}

/**
 * @param {SwarmNode} node
 * @returns {Problem}
 */
function fullDisk(node) {
  const cause = "A disk that holds the node's data is nearly out of space or inodes, so its tasks may fail to write.";
  const fix =
    'Run shoal system df -v on the node to see what uses the space. ' +
    'Limit large logs, remove unused images, move a service to another node, or enlarge the disk.';
  const plural = { title: 'nodes have a full disk', cause, fix };
  return { tone: 'bad', subjects: [node], title: `${node.hostname} has a full disk`, cause, fix, plural };
}

/**
 * @param {SwarmNode} node
 * @returns {Problem}
 */
function underPressure(node) {
  const resources = node.shortOf.flatMap((resource) => STALLS.get(resource) ?? []).join(' and ');
  const cause = 'Resource pressure was reported, so the scheduler prefers other nodes.';
  const fix = node.shortOf.includes('disk')
    ? 'Find the tasks that read and write the most with shoal service stats, and move them or use a faster disk.'
    : 'Give the busiest services reservations and limits, or add a node.';
  return {
    tone: 'warning',
    subjects: [node],
    title: `${node.hostname} is short of ${resources}`,
    cause,
    fix,
    plural: { title: `nodes are short of ${resources}`, cause, fix },
  };
}

/**
 * @param {SwarmNode} node
 * @returns {Problem}
 */
function fault(node) {
  const cause = node.message;
  const fix = 'Run shoal doctor on the node for a full check.';
  const plural = { title: 'nodes report a fault', cause, fix };
  return { tone: 'warning', subjects: [node], title: `${node.hostname} reports a fault`, cause, fix, plural };
}

/**
 * Describes a copy of a volume that a task has left behind.
 * @param {VolumeRecord} record
 * @param {Protection[]} slots
 * @returns {Problem}
 */
export function leftBehind(record, slots) {
  const recovery = recoveryAdvice(slots.filter((slot) => slot.Subject === record.User));
  return {
    tone: 'bad',
    subjects: [record],
    title: `${record.User} left its volume ${record.Name} behind on ${record.Hostname}`,
    cause: record.Problem ?? '',
    fix: `Decide which copy has the data that you need. The list of volumes shows the copies.${recovery}`,
  };
}

/**
 * Describes the backups or the standby copy of a slot that are late or have failed.
 * @param {Protection} slot
 * @returns {Problem}
 */
export function staleCopy(slot) {
  return {
    tone: 'bad',
    subjects: [slot],
    title: `The data of ${slot.Service ? slot.Subject : 'the swarm'} is at risk`,
    cause: slot.Problems.join('; '),
    fix: `Shoal keeps trying. \`shoal backup status\` shows the age of each copy.${slot.DataMissing ? recoveryAdvice([slot]) : ''}`,
  };
}

/**
 * A node that is not ready has a problem of its own.
 * @param {RouteList} list
 * @param {Map<string, SwarmNode>} nodes
 */
export function diagnoseRoutes(list, nodes) {
  /** @type {Map<string, Problem>} */
  const problems = new Map();
  for (const route of list.Routes) {
    if (route.Problem) {
      problems.set(route.URL, {
        tone: 'bad',
        subjects: [route],
        title: `Requests to ${route.URL} fail`,
        cause: route.Problem,
        fix: `Run \`shoal explain ${route.URL}\`.`,
      });
    }
    if (!route.Certificate?.Problem) continue;
    const { State, Problem: cause } = route.Certificate;
    problems.set(route.Host, {
      tone: State === 'valid' || State === 'expiring' ? 'warning' : 'bad',
      subjects: [route],
      title: `The certificate of ${route.Host} needs attention`,
      cause,
      fix: `Run \`shoal explain ${route.URL}\`.`,
    });
  }
  for (const { NodeID, Hostname, Error: cause } of list.Nodes) {
    const node = nodes.get(NodeID);
    if (!cause || node?.state !== 'ready') continue;
    const fix = 'Until this is fixed, take the node out of DNS or the load balancer.';
    problems.set(NodeID, {
      tone: 'bad',
      subjects: [node],
      title: `${Hostname} does not serve routes`,
      cause,
      fix,
      plural: { title: 'nodes do not serve routes', cause, fix },
    });
  }
  return [...problems.values()];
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
  return isLive(task) && Boolean(service?.canary?.Slots.includes(task.slot));
}

/**
 * Decides the status and the problem together, so that a service with a problem never looks healthy.
 * @param {Service} service
 * @param {Observations} observations
 * @returns {Diagnosis}
 */
export function diagnoseService(service, observations) {
  const { tasks, failures, now } = observations;
  if (service.autoscale?.Asleep) return { status: { tone: 'neutral', label: 'asleep' } };
  if (service.update?.state.endsWith('paused')) return paused(service);
  const failure = isJob(service) && jobFailure(tasks, service.mode === 'global-job');
  if (failure) return failedJob(service, failure);
  const live = tasks.filter(isLive);
  const recent = failures.filter((event) => event.time > now - FAILING.withinMs);
  const isFinishedJob = isJob(service) && live.length === 0;
  if (recent.length >= FAILING.tasks && !isFinishedJob) return failing(service, recent);
  if (isShort(service, live, observations)) return short(service, live);
  return { status: healthyStatus(service) };
}

/**
 * @param {Service} service
 * @returns {Status}
 */
function healthyStatus(service) {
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
 * @param {Service} service
 * @param {Task[]} live
 * @param {Observations} observations
 */
function isShort(service, live, { shortSince, now }) {
  if (shortSince === undefined) return false;
  if (schedulingError(live)) return true;
  if (isJob(service)) return false;
  if (!isUpdating(service)) return now - shortSince > GRACE_MS.steady;
  // A rolling update lacks some task all the time, so only a task that stays behind counts.
  return live.some((task) => task.state !== 'running' && now - task.since > GRACE_MS.updating);
}

/** @param {Task[]} tasks */
export function schedulingError(tasks) {
  return tasks.find((task) => task.state === 'pending' && task.error)?.error;
}

/**
 * @param {Service} service
 * @returns {Tone}
 */
function severity(service) {
  return service.running === 0 && service.desired > 0 ? 'bad' : 'warning';
}

/**
 * @param {Service} service
 * @returns {Diagnosis}
 */
function paused(service) {
  const tone = severity(service);
  const kind = service.update?.state === 'paused' ? 'update' : 'rollback';
  const title = `The ${kind} of ${service.name} is paused`;
  const cause = service.update?.message ?? '';
  const fix = 'Read the errors in its task history, then change the image or roll back.';
  return { status: { tone, label: `${kind} paused` }, problem: { tone, subjects: [service], title, cause, fix } };
}

/**
 * @param {Service} service
 * @param {JobFailure} failure
 * @returns {Diagnosis}
 */
function failedJob(service, { runs, isRetrying, task }) {
  const { name } = service;
  let title = `The last ${runs > 1 ? `${number(runs)} runs` : 'run'} of ${name} failed`;
  let fix = `Read its logs and fix the cause. Then run it again with shoal service update --force ${name}`;
  if (isRetrying) {
    title = `The tasks of ${name} keep failing`;
    fix = 'Read its logs and its task history.';
  }
  const cause = `A task failed at ${timestamp(task.since)}.${lastError(task.error)}`;
  return {
    status: { tone: 'bad', label: isRetrying ? 'failing' : 'failed' },
    problem: { tone: 'bad', subjects: [service], title, cause, fix },
  };
}

/**
 * @param {Service} service
 * @param {SwarmEvent[]} recent
 * @returns {Diagnosis}
 */
function failing(service, recent) {
  const title = `The tasks of ${service.name} keep failing`;
  const cause = `${count(recent.length, 'task')} failed in the last minute.${lastError(recent.at(-1)?.attributes.error)}`;
  const fix = 'Read its logs and its task history. If a change caused this, roll back.';
  return {
    status: { tone: 'bad', label: 'failing' },
    problem: { tone: 'bad', subjects: [service], title, cause, fix },
  };
}

/** @param {string | undefined} error */
function lastError(error) {
  return error ? ` The last error was "${error}".` : '';
}

/**
 * @param {Service} service
 * @param {Task[]} live
 * @returns {Diagnosis}
 */
function short(service, live) {
  const tone = severity(service);
  const error = schedulingError(live);
  /** @type {Problem} */
  const problem = {
    tone,
    subjects: [service],
    title: `${service.name} has ${service.running} of ${count(service.desired, 'task')} running`,
    cause: error ?? 'Some of its tasks have not started.',
    fix: 'Open the service to see its tasks and logs.',
    explain: service,
  };
  if (error) {
    const title = tone === 'bad' ? 'services are not running' : 'services lack tasks';
    problem.plural = { title, cause: error, fix: 'Open a service to see which check each node failed, and the fix.' };
  }
  if (isUpdating(service)) return { status: { tone, label: 'update waiting' }, problem };
  return { status: { tone, label: tone === 'bad' ? 'not running' : 'degraded' }, problem };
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

/**
 * Merges the problems that differ only in their subject, and puts the worst first.
 * @param {Problem[]} problems
 * @returns {Problem[]}
 */
export function groupProblems(problems) {
  const groups = groupBy(problems, (problem) => (problem.plural ? JSON.stringify(problem.plural) : problem));
  const merged = [...groups.values()].flatMap((group) => {
    const [first] = group;
    if (group.length === 1 || !first?.plural) return group;
    const { title, cause, fix } = first.plural;
    const subjects = group.flatMap((problem) => problem.subjects);
    return [{ tone: first.tone, subjects, title: `${number(subjects.length)} ${title}`, cause, fix }];
  });
  return merged.sort((a, b) => Number(b.tone === 'bad') - Number(a.tone === 'bad'));
}
