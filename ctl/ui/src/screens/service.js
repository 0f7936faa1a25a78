// One service: its rollout, why tasks are not running, its usage, tasks, history and settings.

/** @import {Screen} from '../components/shell.js' */
/** @import {Column} from '../components/table.js' */
/** @import {Child} from '../dom.js' */
/** @import {Resource} from '../resource.js' */
/** @import {Endpoint, Service, Task} from '../types.js' */

import { serviceActions } from '../components/actions.js';
import { usageCharts } from '../components/chart.js';
import { badge, bar, card, facts, none, relativeTime, tags } from '../components/elements.js';
import { filterResults, problemItem, taskExplanation } from '../components/problems.js';
import { empty, failure, notFound, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { TASK_COLUMNS } from '../components/tasks.js';
import { h } from '../dom.js';
import { bytes, count, number, sentence } from '../format.js';
import { isJob, isUpdating, serviceProblems, serviceStatus, volumeProblems } from '../health.js';
import { explanation, networks, secretsOrConfigs, taskHistory } from '../queries.js';
import { load } from '../resource.js';
import { url } from '../router.js';
import { allServices, inNameOrder, tasksOf } from '../store.js';
import { historyOf, sampleService } from '../usage.js';
import { logsTab } from './logs.js';
import { ports } from './services.js';

/** How long the result of an update stays on screen after it started. */
const UPDATE_SHOWN_MS = 10 * 60_000;

/** @type {[path: string, label: string, view: (service: Service) => Child][]} */
const TABS = [
  ['', 'Tasks', tasksTab],
  ['logs', 'Logs', logsTab],
  ['history', 'History', historyTab],
  ['settings', 'Settings', settingsTab],
];

/**
 * @param {string} name
 * @returns {Screen | false}
 */
export function serviceScreen(name, tab = '') {
  const service = allServices().find((service) => service.name === name || service.id === name);
  if (!service) return notFound('Service', name);
  const view = TABS.find(([path]) => path === tab)?.[2];
  return (
    view !== undefined && {
      title: service.name,
      parents: [
        h('a', { href: '/services' }, 'Services'),
        service.stack && h('a', { href: url('stacks', service.stack) }, service.stack),
      ],
      status: badge(serviceStatus(service)),
      controls: serviceActions(service),
      content: [
        h(
          'nav.tabs',
          { 'aria-label': 'Service' },
          TABS.map(([path, label]) => {
            const href = path ? url('services', service.name, path) : url('services', service.name);
            return h('a', { href, 'aria-current': path === tab && 'page' }, label);
          }),
        ),
        view(service),
      ],
    }
  );
}

/**
 * @param {Service} service
 * @returns {Child}
 */
function tasksTab(service) {
  const error = sampleService(service);
  const problem = serviceProblems(service).find((problem) => !problem.explain) ?? volumeProblems(service)[0];
  return [
    problem && h('section.card', { 'aria-label': 'Problem' }, problemItem(problem, false)),
    rollout(service),
    whyNotRunning(service),
    usageCharts(historyOf(service)),
    failure(error),
    tasks(service),
  ];
}

/** @param {Service} service */
function rollout(service) {
  const { update, desired } = service;
  if (!update) return false;
  const isOver = update.state.endsWith('completed');
  if (isOver && Date.now() - (update.startedAt ?? 0) > UPDATE_SHOWN_MS) return false;
  const done = isOver ? desired : Math.min(update.done, desired);
  const tone = isUpdating(service) ? 'busy' : isOver ? 'good' : 'warning';
  const progress = {
    role: 'progressbar',
    'aria-label': 'Updated tasks',
    'aria-valuenow': done,
    'aria-valuemax': desired,
  };
  return card(
    'Rollout',
    h(
      'div.rollout',
      {},
      h('div', progress, bar(desired > 0 ? done / desired : 1, tone)),
      h(
        'p',
        {},
        sentence(update.message),
        update.startedAt && h('span.muted', {}, ' Started ', relativeTime(update.startedAt), '.'),
      ),
    ),
    !isOver && h('span', {}, `${number(done)} of ${count(desired, 'task')} updated`),
  );
}

/** @param {Service} service */
function whyNotRunning(service) {
  const isWaiting = tasksOf(service).some((task) => task.state === 'pending' && task.error);
  const hasNoNode = service.mode === 'global' && service.desired === 0;
  if (!isWaiting && !hasNoNode && serviceProblems(service).length === 0) return false;
  const { data, error } = explanation(service);
  // The rollout's card has the state of the update.
  const notes = (data?.Notes ?? []).filter(
    (note) => !service.update?.message || !note.startsWith(service.update.message),
  );
  const content = [
    ...notes.map((note) => h('p.card-text', {}, sentence(note))),
    ...(data?.Tasks ?? []).map((task) => taskExplanation(task, true)),
    filterResults(service.name, data?.Nodes ?? []),
    Boolean(data?.LeftOut) && h('p.card-text.muted', {}, `${count(data?.LeftOut ?? 0, 'more reason')} not shown.`),
    failure(error),
  ];
  return content.some(Boolean) && card('Why tasks are not running', content);
}

/** @param {Service} service */
function tasks(service) {
  const rows = inNameOrder(tasksOf(service));
  /** @type {Resource<Endpoint[] | null>} */
  const endpoints = load(`/services/${service.id}/endpoints`, { revision: service.running, every: 1800, rest: 500 });
  const byTask = new Map(endpoints.data?.map((endpoint) => [endpoint.TaskID, endpoint]));
  const accepted = (/** @type {Task} */ task) => byTask.get(task.id)?.Traffic?.Accepted ?? 0;
  const total = rows.reduce((sum, task) => sum + accepted(task), 0);
  /** @type {(title: string, field: 'BytesReceived' | 'BytesSent') => Column<Task>} */
  const volume = (title, field) => ({
    title,
    style: 'number wide',
    cell: (task) => (byTask.get(task.id)?.Traffic ? bytes(byTask.get(task.id)?.Traffic?.[field] ?? 0) : none()),
  });
  /** @param {Task} task */
  const connections = (task) => {
    const endpoint = byTask.get(task.id);
    if (endpoint && endpoint.State !== 'active') return badge({ tone: 'neutral', label: endpoint.State });
    if (!endpoint?.Traffic) return none();
    return h(
      'div.replicas',
      { title: 'TCP connections that this task has accepted, and its share of them' },
      bar(total > 0 ? accepted(task) / total : 0, 'busy'),
      h('span', {}, number(accepted(task))),
    );
  };
  const { name, state, since, node, image, cpu, memory } = TASK_COLUMNS;
  const traffic = [
    { title: 'Connections', cell: connections },
    volume('Received', 'BytesReceived'),
    volume('Sent', 'BytesSent'),
  ];
  const hasSeveralImages = rows.some((task) => task.image !== rows[0]?.image);
  const columns = [name, state, node, hasSeveralImages ? image : since, cpu, memory, ...traffic];
  const summary = isJob(service)
    ? [`${number(service.running)} running`, service.nextRun !== null && [', next run ', relativeTime(service.nextRun)]]
    : `${number(service.running)} of ${number(service.desired)} running`;
  return card(
    'Tasks',
    rows.length === 0 ? empty('No current tasks') : pagedTable('tasks', rows, (task) => task.id, columns),
    h('span.muted', {}, summary),
  );
}

/** @param {Service} service */
function historyTab(service) {
  const { name, state, since, node, image, error } = TASK_COLUMNS;
  return card(
    'Task history',
    whenLoaded(taskHistory(service), (tasks) => {
      const rows = [...tasks].sort((a, b) => b.createdAt - a.createdAt || a.slot - b.slot);
      return rows.length === 0
        ? empty('No tasks')
        : pagedTable('history', rows, (task) => task.id, [name, state, since, node, image, error]);
    }),
    h('span.muted', {}, 'Newest first'),
  );
}

/** @param {Service} service */
function settingsTab(service) {
  /** @type {(ids: string[], all: () => Resource<{id: string, name: string}[]>) => Child} */
  const names = (ids, all) => tags(ids.map((id) => all().data?.find((object) => object.id === id)?.name ?? id));
  /** @param {{cpus: number, memory: number}} resources */
  const amounts = ({ cpus, memory }) =>
    [cpus > 0 && count(cpus, 'CPU'), memory > 0 && bytes(memory)].filter(Boolean).join(', ') || none();
  return card(
    'Settings',
    facts([
      ['ID', h('code.plain', {}, service.id)],
      ['Image', h('code.plain', {}, service.image)],
      ['Mode', service.mode],
      ['Published ports', tags(ports(service))],
      ['Constraints', tags(service.constraints)],
      ['Reservations', amounts(service.reservations)],
      ['Limits', amounts(service.limits)],
      ['Networks', names(service.networks, networks)],
      ['Mounts', tags(service.mounts.map(({ type, source, target }) => `${source || type} → ${target}`))],
      ['Secrets', names(service.secrets, () => secretsOrConfigs('secret'))],
      ['Configs', names(service.configs, () => secretsOrConfigs('config'))],
      ['Labels', tags(service.labels)],
      ['Changed', relativeTime(service.updatedAt)],
    ]),
  );
}
