// The columns that the tables of tasks share.

/** @import {Task} from '../types.js' */
/** @import {Column} from './table.js' */

import { h } from '../dom.js';
import { bytes, percent } from '../format.js';
import { taskStatus } from '../health.js';
import { url } from '../router.js';
import { store, taskName } from '../store.js';
import { usageOf } from '../usage.js';
import { dateTime, imageName, nodeLink, none, relativeTime, statusText } from './elements.js';

/**
 * Returns the URL of a task's logs.
 * @param {Task} task
 */
function logsUrl(task) {
  const service = store.services.get(task.service)?.name ?? task.service;
  return `${url('services', service, 'logs')}?${new URLSearchParams({ task: taskName(task) })}`;
}

/** @satisfies {Record<string, Column<Task>>} */
export const TASK_COLUMNS = {
  name: {
    title: 'Task',
    cell: (task) => h('a.nowrap', { href: logsUrl(task), title: `Logs of task ${task.id}` }, taskName(task)),
  },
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
