// Shows problems with their cause and fix, and the daemon's explanations of tasks that are not running.

/** @import {Child} from '../dom.js' */
/** @import {Problem, Subject} from '../diagnosis.js' */
/** @import {FilterResult, TaskExplanation} from '../types.js' */

import { advice } from '../advice.js';
import { h } from '../dom.js';
import { count, sentence } from '../format.js';
import { explanation } from '../queries.js';
import { url } from '../router.js';
import { hostname, readableTaskName } from '../store.js';
import { linkList, nodeLink, none } from './elements.js';
import { icon } from './icons.js';
import { paged, table } from './table.js';

const PER_PAGE = { problems: 5, nodes: 10 };

/**
 * Returns one page of problems.
 * @param {Problem[]} problems
 * @param {boolean} isLinked Whether a title links to the problem's subject.
 * @returns {Child}
 */
export function problemList(problems, isLinked) {
  const { shown, pager } = paged('problems', problems, PER_PAGE.problems);
  return [shown.map((problem) => problemItem(problem, isLinked)), pager];
}

/**
 * @param {Problem} problem
 * @param {boolean} isLinked
 */
function problemItem({ tone, subjects, title, cause, fix, explain }, isLinked) {
  const explained = explain && explanation(explain).data;
  const task = explained?.Tasks?.find((task) => task.Remedy) ?? explained?.Tasks?.[0];
  const href = subjects[0] && subjectUrl(subjects[0]);
  const isGroup = subjects.length > 1;
  return h(
    'div.problem',
    { key: `${href} ${title}`, class: tone },
    icon('alert'),
    h(
      'div',
      {},
      h('h3', {}, isLinked && !isGroup ? h('a', { href }, title) : title),
      isGroup && linkList(subjects, (subject) => h('a', { href: subjectUrl(subject) }, subjectName(subject))),
      causeAndFix(task?.Reason ?? explained?.Notes?.[0] ?? cause, task?.Remedy ?? fix),
    ),
  );
}

/** @param {Subject} subject */
function subjectUrl(subject) {
  if ('Subject' in subject) return subject.Service ? url('services', subject.Service) : url('nodes');
  if ('Host' in subject) return `${url('routes')}?q=${encodeURIComponent(subject.Host)}`;
  if ('Name' in subject) return `${url('volumes')}?q=${encodeURIComponent(subject.Name)}`;
  return 'hostname' in subject ? url('nodes', subject.id) : url('services', subject.name);
}

/** @param {Subject} subject */
function subjectName(subject) {
  if ('Subject' in subject) return subject.Subject;
  if ('Host' in subject) return subject.Host;
  if ('Name' in subject) return subject.Name;
  return 'hostname' in subject ? hostname(subject.id) : subject.name;
}

/**
 * @param {string} cause
 * @param {string | undefined} fix
 */
export function causeAndFix(cause, fix) {
  const { causes, fixes, destructive } = advice(cause, fix ?? '');
  /** @type {(label: string, lines: string[], style?: string) => Child} */
  const row = (label, lines, style) =>
    lines.length > 0 && [
      h('dt', { class: style }, label),
      h(
        'dd',
        {},
        lines.map((line) => h('p', {}, line)),
      ),
    ];
  return h('dl.cause', {}, row('Cause', causes), row('Fix', fixes), row('Destructive', destructive, 'destructive'));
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
  const { shown, pager } = paged(`nodes for ${name}`, results, PER_PAGE.nodes);
  return (
    results.length > 0 && [
      table(shown, (result) => result.NodeID, [
        { title: 'Node', cell: (result) => nodeLink(result.NodeID) },
        { title: 'Failed check', cell: (result) => result.Filter || none() },
        { title: 'Task needs', cell: (result) => result.Needed || none() },
        { title: 'Node has', cell: (result) => result.Free || result.Reason || none() },
        { title: 'Fix', cell: (result) => (result.Remedy ? sentence(result.Remedy) : none()), style: 'text' },
      ]),
      pager,
    ]
  );
}
