// Shows what a change would do, from the result of `shoal plan`.

/** @import {Child} from '../dom.js' */
/** @import {Plan, ServicePlan} from '../types.js' */

import { h } from '../dom.js';
import { count, duration, number, sentence } from '../format.js';
import { readableTaskName } from '../store.js';
import { none, statusText } from './elements.js';
import { taskExplanation } from './problems.js';
import { paged, table } from './table.js';

const PER_PAGE = { services: 5, tasks: 8 };

/**
 * @param {Plan} plan
 * @param {string[]} warnings
 * @returns {Child}
 */
export function planView(plan, warnings) {
  // This note describes the plan, but in a dialog it would read as if the change had been made.
  const notes = [...warnings, ...(plan.Notes ?? []).filter((note) => !/^service \S+ is updated$/.test(note))];
  if (!plan.Whole) notes.push('The plan ran out of time and is incomplete.');
  const { shown, pager } = paged('changed services', plan.Services ?? [], PER_PAGE.services);
  const delayMs = (plan.Lasts ?? 0) / 1e6;
  return [
    notes.map((note) => h('p.notice.warning', {}, sentence(note))),
    shown.length === 0 && h('p', {}, 'No task changes.'),
    shown.map(servicePlan),
    pager,
    delayMs >= 1000 && h('p.muted', {}, `The configured delays alone take ${duration(delayMs)}.`),
  ];
}

/** @param {ServicePlan} service */
function servicePlan(service) {
  const { Before = 0, Fewest = 0, After = 0, Wanted = 0, Staying = 0, LeftOut = 0 } = service;
  const { shown, pager } = paged(`changed tasks of ${service.Name}`, service.Tasks ?? [], PER_PAGE.tasks);
  const figure = (/** @type {string} */ label, /** @type {string} */ value, /** @type {boolean} */ isLow) =>
    h('div', {}, h('dt', {}, label), h('dd', { class: isLow && 'low' }, value));
  return h(
    'div.plan',
    { key: service.Name },
    h('h4', {}, service.Name, Staying > 0 && h('span.muted', {}, `${count(Staying, 'task')} unchanged`)),
    h(
      'dl.plan-figures',
      {},
      figure('Running now', number(Before), false),
      figure('Fewest meanwhile', number(Fewest), Fewest === 0 && Before > 0),
      figure('Afterwards', `${number(After)} of ${number(Wanted)}`, After < Wanted),
    ),
    shown.length > 0 &&
      table(shown, (task) => task.Name, [
        { title: 'Task', cell: (task) => readableTaskName(task.Name) },
        { title: 'Change', cell: (task) => statusText({ tone: changeTone(task.Change), label: task.Change }) },
        { title: 'From', cell: (task) => task.From?.Hostname || none() },
        { title: 'To', cell: (task) => task.To?.Hostname || none() },
      ]),
    pager,
    LeftOut > 0 && h('p.muted', {}, `${count(LeftOut, 'more task')} would change.`),
    (service.Waiting ?? []).map((task) => taskExplanation(task, false)),
  );
}

/** @param {string} change */
function changeTone(change) {
  return change === 'starts' ? 'good' : change === 'waits' ? 'warning' : change === 'stops' ? 'neutral' : 'busy';
}
