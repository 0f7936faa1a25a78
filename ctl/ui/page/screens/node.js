// One node: its problems, conditions, history, resources, labels and tasks.

/** @import {Screen} from '../components/shell.js' */
/** @import {SwarmNode} from '../types.js' */

import { nodeActions } from '../components/actions.js';
import { badge, card, dateAndAge, facts, meter, statusText, tags } from '../components/elements.js';
import { historySection } from '../components/history.js';
import { problemsCard } from '../components/problems.js';
import { empty, failure, notFound } from '../components/states.js';
import { consequenceList, domainOf, survivalStatus } from '../components/survival.js';
import { pagedTable } from '../components/table.js';
import { TASK_COLUMNS } from '../components/tasks.js';
import { h } from '../dom.js';
import { bytes, count, number, sentence } from '../format.js';
import { problemsOf } from '../problems.js';
import { survival } from '../queries.js';
import { nodeStatus } from '../status.js';
import { allNodes, inNameOrder, store, tasksOf } from '../store.js';
import { loadOf, sampleNode } from '../usage.js';

/**
 * @param {string} reference An ID or a host name.
 * @returns {Screen}
 */
export function nodeScreen(reference) {
  const node = store.nodes.get(reference) ?? allNodes().find((node) => node.hostname === reference);
  if (!node) return notFound('Node', reference);
  const tasks = inNameOrder(tasksOf(node));
  const domain = node.state === 'ready' && domainOf(survival().data, node);
  const { name, state, since, image, cpu, memory } = TASK_COLUMNS;
  return {
    title: node.hostname || node.id,
    parents: h('a', { href: '/nodes' }, 'Nodes'),
    status: badge(nodeStatus(node)),
    controls: nodeActions(node),
    content: [
      problemsCard(problemsOf('node', node.id), false),
      failure(sampleNode(node)),
      historySection('node', node.id, (problems) => problemsOf('node', node.id, problems)),
      h('div.columns', {}, card('Details', details(node)), card('Conditions', conditions(node))),
      domain &&
        card('If it fails', h('div.card-text', {}, consequenceList(domain)), statusText(survivalStatus(domain))),
      card(
        'Tasks',
        tasks.length === 0
          ? empty('No tasks on this node')
          : pagedTable('tasks', tasks, (task) => task.id, [name, state, since, image, cpu, memory]),
      ),
    ],
  };
}

/** @param {SwarmNode} node */
function details(node) {
  const reserved = (/** @type {'cpus' | 'memory'} */ resource) =>
    tasksOf(node).reduce((sum, task) => sum + (store.services.get(task.service)?.reservations[resource] ?? 0), 0);
  return facts([
    ['ID', h('code.plain', {}, node.id)],
    ['Role', node.managerStatus ? `${node.role}, ${node.managerStatus}` : node.role],
    ['Address', node.address],
    ['Version', `${node.version} on ${node.platform}`],
    ['CPU', [count(node.cpus, 'CPU'), h('span.muted', {}, `, ${number(reserved('cpus'))} reserved`)]],
    ['Memory', [bytes(node.memory), h('span.muted', {}, `, ${bytes(reserved('memory'))} reserved`)]],
    ['Labels', tags(node.labels)],
    Object.keys(node.engineLabels).length > 0 && ['Engine labels', tags(node.engineLabels)],
    ['Joined', dateAndAge(node.createdAt)],
  ]);
}

/** @param {SwarmNode} node */
function conditions(node) {
  const isReady = node.state === 'ready';
  const pressure = (/** @type {string} */ resource) => {
    if (!isReady) return statusText({ tone: 'neutral', label: 'unknown' });
    return statusText(
      node.shortOf.includes(resource) ? { tone: 'warning', label: 'under pressure' } : { tone: 'good', label: 'none' },
    );
  };
  return facts([
    ['State', statusText({ tone: isReady ? 'good' : 'bad', label: node.state })],
    [
      'Availability',
      statusText({ tone: node.availability === 'active' ? 'good' : 'neutral', label: node.availability }),
    ],
    isReady && node.message !== '' && ['Message', sentence(node.message)],
    ['CPU pressure', pressure('processors')],
    ['Memory pressure', pressure('memory')],
    ['I/O pressure', pressure('disk')],
    isReady && node.shortOf.includes('disk-space') && ['Disk space', statusText({ tone: 'bad', label: 'full' })],
    ['Disk in use', meter('Disk', loadOf(node).disk)],
  ]);
}
