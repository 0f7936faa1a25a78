// Samples the current resource usage of the nodes or the service on screen, and turns the counters into rates.

/** @import {NodeStats, Service, SwarmNode, TaskStats} from './types.js' */

import { keep, load } from './resource.js';

const SAMPLE_MS = 2000;
/** Rates are not computed across a longer gap, and older values are not shown as current. */
const STALE_MS = 60_000;

/** @type {Map<string, {time: number, cpu: number | null, stats: NodeStats}>} `cpu` is `null` until the second sample. */
const nodeSamples = new Map();
/** @type {Map<string, {time: number, cpu: number | null, memory: number, read: number, stats: TaskStats}>} */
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
  return sample(`service=${service.id}`);
}

/**
 * @param {string} query
 * @returns {string} The first error, or an empty string.
 */
function sample(query) {
  // The second sample follows quickly, because a rate needs two.
  const counter = keep(`samples ${query}`, () => ({ samples: 0 }));
  /** @param {{Nodes?: NodeStats[]}} response */
  const received = (response) => {
    counter.samples += 1;
    record(response.Nodes ?? []);
  };
  const { data, error } = load(`/stats?${query}`, { every: counter.samples < 2 ? 300 : SAMPLE_MS - 200, received });
  const failed = /** @type {NodeStats[]} */ (data?.Nodes ?? []).find((node) => node.Error);
  return error || (failed ? `${failed.Hostname}: ${failed.Error}` : '');
}

/** @param {NodeStats[]} nodes */
function record(nodes) {
  const time = Date.now();
  for (const samples of [nodeSamples, taskSamples]) {
    for (const [id, last] of samples) if (last.time < time - STALE_MS) samples.delete(id);
  }
  for (const stats of nodes.filter((node) => !node.Error)) {
    const last = nodeSamples.get(stats.NodeID)?.stats;
    const cpu = last ? rate(stats.CPUBusy - last.CPUBusy, stats.CPUTotal - last.CPUTotal) : null;
    nodeSamples.set(stats.NodeID, { time, cpu, stats });
    for (const task of stats.Tasks ?? []) recordTask(task, stats, time);
  }
}

/**
 * @param {TaskStats} stats
 * @param {NodeStats} node
 * @param {number} time
 */
function recordTask(stats, node, time) {
  const [last, read] = [taskSamples.get(stats.TaskID), Date.parse(node.Read)];
  const cpu = last ? rate(stats.CPUUsage - last.stats.CPUUsage, (read - last.read) * 1e6) : null;
  taskSamples.set(stats.TaskID, { time, read, stats, cpu, memory: stats.MemoryUsed });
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
 * Returns the fractions of a node's CPU, memory and disk that are in use, or `null` for each that is not known.
 * @param {SwarmNode} node
 */
export function loadOf(node) {
  const sample = nodeSamples.get(node.id);
  if (node.state !== 'ready' || !sample || sample.time < Date.now() - STALE_MS) {
    return { cpu: null, memory: null, disk: null };
  }
  const { stats, cpu } = sample;
  return {
    cpu,
    memory: rate(stats.MemoryUsed, stats.MemoryTotal),
    disk: rate(stats.DiskUsed, stats.DiskTotal),
  };
}

/** @param {{id: string, state: string}} task */
export function usageOf(task) {
  return task.state === 'running' ? taskSamples.get(task.id) : undefined;
}
