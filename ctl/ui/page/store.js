// Holds the swarm's nodes, services, tasks and events, and applies the server's snapshots and deltas to them.

/** @import {Message, Service, Session, SwarmEvent, SwarmNode, Task, User} from './types.js' */

import { compareText } from './format.js';

/** Matches the server's history. */
const EVENTS_MAX = 1000;
/** The most names of removed nodes that the page remembers. */
const REMOVED_NODES_MAX = 1000;

export const store = {
  /** @type {Session | null} `null` until the first snapshot. */
  session: null,
  /** @type {User | null} */
  user: null,
  /** @type {Map<string, SwarmNode>} */
  nodes: new Map(),
  /** @type {Map<string, Service>} */
  services: new Map(),
  /** @type {Map<string, Task>} */
  tasks: new Map(),
  /** @type {SwarmEvent[]} Oldest first. */
  events: [],
  /** Increases with every change to a node, a service or a task. */
  revision: 0,
};

/** @type {Map<string, Map<string, Task>>} Tasks by the ID of their service, and by the ID of their node. */
const tasksByOwner = new Map();
/** @type {Map<string, number>} */
const serviceRevisions = new Map();
/** @type {Map<string, string>} The host names of removed nodes by ID, oldest first. Tasks and events outlive a node. */
const removedNodes = new Map();
/** @type {SwarmNode[] | null} */
let nodesInOrder = null;
/** @type {Service[] | null} */
let servicesInOrder = null;

/** @param {Exclude<Message, {type: 'status'}>} message */
export function apply(message) {
  const isSnapshot = message.type === 'snapshot';
  const removed = isSnapshot ? { nodes: [], services: [], tasks: [] } : message.removed;
  if (isSnapshot) {
    store.session = message.session;
    store.user = message.user;
    store.events = [];
    for (const map of [store.nodes, store.services, store.tasks, tasksByOwner, serviceRevisions]) {
      map.clear();
    }
  }
  const changed = [message.nodes, message.services, message.tasks, removed.nodes, removed.services, removed.tasks];
  if (changed.some((list) => list.length > 0)) store.revision += 1;
  if (isSnapshot || message.nodes.length + removed.nodes.length > 0) nodesInOrder = null;
  if (isSnapshot || message.services.length + removed.services.length > 0) servicesInOrder = null;

  for (const node of message.nodes) store.nodes.set(node.id, node);
  for (const service of message.services) {
    store.services.set(service.id, service);
    serviceRevisions.set(service.id, store.revision);
  }
  for (const task of message.tasks) putTask(task);
  for (const id of removed.tasks) removeTask(id);
  for (const { type, action, id, name } of message.events) {
    if (type === 'node' && action === 'remove') rememberRemovedNode(id, name);
  }
  for (const id of removed.nodes) {
    rememberRemovedNode(id, store.nodes.get(id)?.hostname);
    store.nodes.delete(id);
  }
  for (const id of removed.services) for (const map of [store.services, serviceRevisions]) map.delete(id);
  store.events = store.events.concat(message.events).slice(-EVENTS_MAX);
}

/**
 * @param {string} id
 * @param {string | undefined} name
 */
function rememberRemovedNode(id, name) {
  if (name) removedNodes.set(id, name);
  const [oldest = ''] = removedNodes.keys();
  if (removedNodes.size > REMOVED_NODES_MAX) removedNodes.delete(oldest);
}

/** @param {Task} task */
function putTask(task) {
  removeTask(task.id);
  store.tasks.set(task.id, task);
  for (const owner of [task.service, task.node].filter(Boolean)) {
    tasksByOwner.set(owner, (tasksByOwner.get(owner) ?? new Map()).set(task.id, task));
  }
  if (store.services.has(task.service)) serviceRevisions.set(task.service, store.revision);
}

/** @param {string} id */
function removeTask(id) {
  const task = store.tasks.get(id);
  if (!task) return;
  store.tasks.delete(id);
  for (const owner of [task.service, task.node]) {
    tasksByOwner.get(owner)?.delete(id);
    if (tasksByOwner.get(owner)?.size === 0) tasksByOwner.delete(owner);
  }
  if (store.services.has(task.service)) serviceRevisions.set(task.service, store.revision);
}

/** Returns the nodes by host name. */
export function allNodes() {
  return (nodesInOrder ??= [...store.nodes.values()].sort((a, b) => compareText(a.hostname, b.hostname)));
}

/** Returns the services by name. */
export function allServices() {
  return (servicesInOrder ??= [...store.services.values()].sort((a, b) => compareText(a.name, b.name)));
}

/**
 * Returns the current tasks of a service or a node, in no particular order.
 * @param {{id: string}} owner
 */
export function tasksOf(owner) {
  return [...(tasksByOwner.get(owner.id)?.values() ?? [])];
}

/**
 * Returns a number that changes whenever the service or one of its tasks does.
 * @param {Service} service
 */
export function revisionOf(service) {
  return serviceRevisions.get(service.id) ?? 0;
}

/** @param {string} id */
export function shortId(id) {
  return id.slice(0, 12);
}

/**
 * Returns the name of a current or removed node, or a short ID if the page has never seen its name.
 * @param {string} id
 */
export function hostname(id) {
  return store.nodes.get(id)?.hostname || removedNodes.get(id) || shortId(id);
}

/**
 * Like `hostname`, but marks a node that is no longer in the swarm.
 * @param {string} id
 */
export function nodeLabel(id) {
  return store.nodes.has(id) ? hostname(id) : `${hostname(id)} (removed)`;
}

/**
 * Returns `SERVICE.SLOT`, or `SERVICE.HOSTNAME` in a global service.
 * @param {Task} task
 */
export function taskName(task) {
  const service = store.services.get(task.service);
  return `${service?.name ?? shortId(task.service)}.${service?.mode.startsWith('global') ? hostname(task.node) : task.slot}`;
}

/**
 * Converts the daemon's name for a task, which has the node's ID in a global service, to that of `taskName`.
 * @param {string} name
 */
export function readableTaskName(name) {
  return name.replace(/(?<=\.)[^.]+$/, hostname);
}

/**
 * Returns the tasks by name, and newest first within a slot.
 * @param {Task[]} tasks
 */
export function inNameOrder(tasks) {
  return tasks
    .map((task) => ({ task, name: taskName(task) }))
    .sort((a, b) => compareText(a.name, b.name) || b.task.createdAt - a.task.createdAt)
    .map(({ task }) => task);
}
