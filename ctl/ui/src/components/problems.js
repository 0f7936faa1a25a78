// Shows problems with their cause and fix, and the daemon's explanations of tasks that are not running.

/** @import {Child} from '../dom.js' */
/** @import {Problem} from '../health.js' */
/** @import {FilterResult, TaskExplanation} from '../types.js' */

import { h } from '../dom.js';
import { count, sentence } from '../format.js';
import { explanation } from '../queries.js';
import { url } from '../router.js';
import { readableTaskName } from '../store.js';
import { nodeLink, none } from './elements.js';
import { icon } from './icons.js';
import { paged, table } from './table.js';

const NODES_PER_PAGE = 10;

/**
 * @param {Problem} problem
 * @param {boolean} isLinked Whether the title links to the problem's subject.
 */
export function problemItem({ tone, subject, title, cause, fix, explain }, isLinked) {
  const explained = explain && explanation(explain).data;
  const task = explained?.Tasks?.find((task) => task.Remedy) ?? explained?.Tasks?.[0];
  const href = subjectUrl(subject);
  const key = 'id' in subject ? subject.id : `${subject.NodeID} ${subject.Name} ${subject.User}`;
  return h(
    'div.problem',
    { key, class: tone },
    icon('alert'),
    h(
      'div',
      {},
      h('h3', {}, isLinked ? h('a', { href }, title) : title),
      causeAndFix(task?.Reason ?? explained?.Notes?.[0] ?? cause, task?.Remedy ?? fix),
    ),
  );
}

/** @param {Problem['subject']} subject */
function subjectUrl(subject) {
  if ('Name' in subject) return `${url('volumes')}?q=${encodeURIComponent(subject.Name)}`;
  return 'hostname' in subject ? url('nodes', subject.id) : url('services', subject.name);
}

/**
 * @param {string} cause
 * @param {string | undefined} fix
 */
export function causeAndFix(cause, fix) {
  return h(
    'dl.cause',
    {},
    h('dt', {}, 'Cause'),
    h('dd', {}, sentence(cause)),
    fix && [h('dt', {}, 'Fix'), h('dd', {}, sentence(fix))],
  );
}

/**
 * @param {TaskExplanation} task
 * @param {boolean} withNodes Whether to list why each node was refused.
 */
export function taskExplanation(task, withNodes) {
  const name = readableTaskName(task.Name);
  const subject = task.Alike ? `${name} and ${count(task.Alike, 'other task')} are` : `${name} is`;
  return h(
    'div.explanation',
    { key: task.TaskID },
    h(
      'div.problem.warning',
      {},
      icon('alert'),
      h('div', {}, h('h3', {}, `${subject} ${task.State}`), causeAndFix(task.Reason, task.Remedy)),
    ),
    withNodes && filterResults(task.Name, task.Nodes ?? []),
  );
}

/**
 * Lists the first check of the scheduler that each node failed.
 * @param {string} name
 * @param {FilterResult[]} results
 * @returns {Child}
 */
export function filterResults(name, results) {
  const { shown, pager } = paged(`nodes for ${name}`, results, NODES_PER_PAGE);
  return (
    results.length > 0 && [
      table(shown, (result) => result.NodeID, [
        { title: 'Node', cell: (result) => nodeLink(result.NodeID) },
        { title: 'Failed check', cell: (result) => result.Filter || none() },
        { title: 'Task needs', cell: (result) => result.Needed || none() },
        { title: 'Node has', cell: (result) => result.Free || result.Reason || none() },
        { title: 'Fix', cell: (result) => (result.Remedy ? sentence(result.Remedy) : none()), style: 'wide' },
      ]),
      pager,
    ]
  );
}
