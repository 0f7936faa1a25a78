// The columns that the tables of tasks share.

/** @import {Task} from '../types.js' */
/** @import {Column} from './table.js' */

import { h } from '../dom.js';
import { bytes, percent } from '../format.js';
import { hasRole } from '../rights.js';
import { url } from '../router.js';
import { isCanary, taskStatus } from '../status.js';
import { store, taskName } from '../store.js';
import { usageOf } from '../usage.js';
import { badge, dateTime, imageName, nodeLink, none, relativeTime, statusText } from './elements.js';

/**
 * Links to a task's logs, or to its service if the user may not read them.
 * @param {Task} task
 */
function taskLink(task) {
  const service = store.services.get(task.service);
  const path = url('services', service?.name ?? task.service);
  if (!hasRole('operator', service?.stack)) return h('a.nowrap', { href: path }, taskName(task));
  const href = `${path}/logs?${new URLSearchParams({ task: taskName(task) })}`;
  return h('a.nowrap', { href, title: `Logs of task ${task.id}` }, taskName(task));
}

/** @param {Task} task */
function canaryBadge(task) {
  return isCanary(task, store.services.get(task.service)) && [' ', badge({ tone: 'busy', label: 'canary' })];
}

/** @satisfies {Record<string, Column<Task>>} */
export const TASK_COLUMNS = {
  name: { title: 'Task', cell: (task) => [taskLink(task), canaryBadge(task)] },
  state: { title: 'State', cell: (task) => statusText(taskStatus(task)) },
  since: { title: 'Since', cell: (task) => relativeTime(task.since), style: 'wide muted' },
  time: { title: 'Since', cell: (task) => dateTime(task.since), style: 'muted' },
  node: { title: 'Node', cell: (task) => nodeLink(task.node) },
  image: { title: 'Image', cell: (task) => imageName(task.image), style: 'wide' },
  error: { title: 'Error', cell: (task) => task.error || none(), style: 'text' },
  cpu: {
    title: 'CPU',
    style: 'number',
    cell: (task) => {
      const cpu = usageOf(task)?.cpu;
      return typeof cpu === 'number' ? percent(cpu) : none();
    },
  },
  memory: {
    title: 'Memory',
    style: 'number',
    cell: (task) => {
      const usage = usageOf(task);
      return usage ? bytes(usage.memory) : none();
    },
  },
};
