// Samples the resource usage of the nodes or the service on screen, and turns the counters into rates.
//
// The swarm stores no history, so a graph starts when its node or service is first shown.

/** @import {NodeStats, Service, SwarmNode, TaskStats} from './types.js' */

import { keep, load } from './resource.js';

const HISTORY_MS = 5 * 60_000;
const SAMPLE_MS = 2000;
/** Rates are not computed across a longer gap, and older values are not shown as current. */
const STALE_MS = 60_000;

/**
 * `cpu` is in CPUs, and `null` until there are two samples.
 * @typedef {{time: number, cpu: number | null, memory: number}} Point
 */

/** @type {Map<string, Point[]>} By the ID of a node or a service. */
const histories = new Map();
/** @type {Map<string, {time: number, stats: NodeStats}>} */
const nodeSamples = new Map();
/** @type {Map<string, Point & {read: number, stats: TaskStats}>} */
const taskSamples = new Map();

/**
 * Keeps sampling these nodes, without their tasks.
 * @param {SwarmNode[]} nodes
 */
export function sampleNodes(nodes) {
  const ids = nodes.filter((node) => node.state === 'ready').map((node) => node.id);
  return ids.length > 0 ? sample(`node=${ids.sort().join(',')}&tasks=0`) : '';
}

/**
 * Keeps sampling a node and its tasks.
 * @param {SwarmNode} node
 */
export function sampleNode(node) {
  return node.state === 'ready' ? sample(`node=${node.id}`) : '';
}

/**
 * Keeps sampling the tasks of a service.
 * @param {Service} service
 */
export function sampleService(service) {
  return sample(`service=${service.id}`, service.id);
}

/**
 * @param {string} query
 * @param {string} [service] The service to whose history the sum over all tasks is added.
 * @returns {string} The first error, or an empty string.
 */
function sample(query, service) {
  // The second sample follows quickly, because a rate needs two.
  const counter = keep(`samples ${query}`, () => ({ samples: 0 }));
  /** @param {{Nodes?: NodeStats[]}} response */
  const received = (response) => {
    counter.samples += 1;
    record(response.Nodes ?? [], service);
  };
  const { data, error } = load(`/stats?${query}`, { every: counter.samples < 2 ? 300 : SAMPLE_MS - 200, received });
  const failed = /** @type {NodeStats[]} */ (data?.Nodes ?? []).find((node) => node.Error);
  return error || (failed ? `${failed.Hostname}: ${failed.Error}` : '');
}

/**
 * @param {NodeStats[]} nodes
 * @param {string | undefined} service
 */
function record(nodes, service) {
  const time = Date.now();
  for (const samples of [nodeSamples, taskSamples]) {
    for (const [id, last] of samples) if (last.time < time - STALE_MS) samples.delete(id);
  }
  for (const [id, points] of histories) if ((points.at(-1)?.time ?? 0) < time - HISTORY_MS) histories.delete(id);

  const answered = nodes.filter((node) => !node.Error);
  for (const stats of answered) {
    const last = nodeSamples.get(stats.NodeID)?.stats;
    const busy = last && rate(stats.CPUBusy - last.CPUBusy, stats.CPUTotal - last.CPUTotal);
    append(stats.NodeID, { time, cpu: typeof busy === 'number' ? busy * stats.CPUs : null, memory: stats.MemoryUsed });
    nodeSamples.set(stats.NodeID, { time, stats });
  }
  const tasks = answered.flatMap((node) => (node.Tasks ?? []).map((task) => recordTask(task, node, time)));
  if (!service) return;
  const rates = tasks.flatMap((task) => task.cpu ?? []);
  const cpu = rates.length > 0 || tasks.length === 0 ? rates.reduce((sum, value) => sum + value, 0) : null;
  append(service, { time, cpu, memory: tasks.reduce((sum, task) => sum + task.memory, 0) });
}

/**
 * @param {TaskStats} stats
 * @param {NodeStats} node
 * @param {number} time
 */
function recordTask(stats, node, time) {
  const [last, read] = [taskSamples.get(stats.TaskID), Date.parse(node.Read)];
  const cpu = last ? rate(stats.CPUUsage - last.stats.CPUUsage, (read - last.read) * 1e6) : null;
  const point = { time, read, stats, cpu, memory: stats.MemoryUsed };
  taskSamples.set(stats.TaskID, point);
  return point;
}

/**
 * Returns `null` if a counter was reset or no time passed.
 * @param {number} used
 * @param {number} elapsed
 */
function rate(used, elapsed) {
  return used >= 0 && elapsed > 0 ? used / elapsed : null;
}

/**
 * @param {string} id
 * @param {Point} point
 */
function append(id, point) {
  histories.set(id, [...historyOf({ id }).filter(({ time }) => time > point.time - HISTORY_MS), point]);
}

/** @param {{id: string}} owner A node or a service. */
export function historyOf(owner) {
  return histories.get(owner.id) ?? [];
}

/**
 * Returns the fractions of a node's CPU, memory and disk that are in use, or `null` for each that is not known.
 * @param {SwarmNode} node
 */
export function loadOf(node) {
  const sample = nodeSamples.get(node.id);
  if (node.state !== 'ready' || !sample || sample.time < Date.now() - STALE_MS) {
    return { cpu: null, memory: null, disk: null };
  }
  const [{ stats }, cpu] = [sample, historyOf(node).at(-1)?.cpu ?? null];
  return {
    cpu: cpu === null ? null : rate(cpu, stats.CPUs),
    memory: rate(stats.MemoryUsed, stats.MemoryTotal),
    disk: rate(stats.DiskUsed, stats.DiskTotal),
  };
}

/** @param {{id: string, state: string}} task */
export function usageOf(task) {
  return task.state === 'running' ? taskSamples.get(task.id) : undefined;
}
