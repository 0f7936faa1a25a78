// Applies the rules of `diagnosis.js` to the store: the status of services and tasks, and the swarm's problems.

/** @import {Problem, Status} from './diagnosis.js' */
/** @import {Service, SwarmEvent, SwarmNode, Task} from './types.js' */

import { diagnoseNode, diagnoseRoutes, diagnoseService, groupProblems, leftBehind, staleCopy } from './diagnosis.js';
import { groupBy } from './group-by.js';
import { hasFailed } from './jobs.js';
import { protections, routeList, volumeRecords } from './queries.js';
import { allNodes, allServices, liveAndEndedTasksOf, store } from './store.js';

/**
 * @param {Task} task
 * @returns {Status}
 */
export function taskStatus(task) {
  const { state, desired, error, node } = task;
  if (hasFailed(task)) return { tone: 'bad', label: state };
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
export function serviceStatus(service) {
  return diagnose(service).status;
}

/**
 * @param {Service} service
 * @returns {Problem[]}
 */
export function serviceProblems(service) {
  const { problem } = diagnose(service);
  return problem ? [problem] : [];
}

/** @param {Service} service */
function diagnose(service) {
  return diagnoseService(service, {
    tasks: liveAndEndedTasksOf(service),
    failures: failuresOf(service),
    shortSince: store.shortSince.get(service.id),
    now: Date.now(),
  });
}

/**
 * The failures among the events `of` by the ID of their service, cached until the events change.
 * @type {{of: SwarmEvent[], byService: Map<string | undefined, SwarmEvent[]>}}
 */
let failures = { of: [], byService: new Map() };

/** @param {Service} service */
function failuresOf(service) {
  if (failures.of !== store.events) {
    const isFailure = (/** @type {string | undefined} */ state) => state === 'failed' || state === 'rejected';
    const list = store.events.filter((event) => event.type === 'task' && isFailure(event.attributes['state.new']));
    failures = { of: store.events, byService: groupBy(list, (event) => event.attributes['service.id']) };
  }
  return failures.byService.get(service.id) ?? [];
}

/** Returns all problems, the worst first. */
export function allProblems() {
  const routes = routeList().data;
  return groupProblems([
    ...allNodes().flatMap(nodeProblems),
    ...volumeProblems(),
    ...(routes ? diagnoseRoutes(routes, store.nodes) : []),
    ...allServices().flatMap(serviceProblems),
  ]);
}

/** @param {SwarmNode} node */
export function nodeProblems(node) {
  return diagnoseNode(node, volumeRecords().data ?? [], protections().data ?? []);
}

/**
 * Lists the copies of volumes that tasks have left behind, and the problems of backups and standby copies.
 * @param {Service} [service] Selects those of one service.
 */
export function volumeProblems(service) {
  const slots = protections().data ?? [];
  const stale = slots.filter((slot) => slot.Problems.length > 0 && (!service || slot.Service === service.name));
  return (volumeRecords().data ?? [])
    .filter((record) => record.Problem && (!service || record.Service === service.name))
    .map((record) => leftBehind(record, slots))
    .concat(stale.map(staleCopy));
}
