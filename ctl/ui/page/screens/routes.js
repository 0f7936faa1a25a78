// The HTTP routes and their tasks, with the requests since the nodes' proxies started, and the history of one route.

/** @import {Screen} from '../components/shell.js' */
/** @import {Column} from '../components/table.js' */
/** @import {Child} from '../dom.js' */
/** @import {Problem, Route, RouteList, Traffic} from '../types.js' */

import { card, facts, filterInput, none, relativeTime, statusText } from '../components/elements.js';
import { historySection } from '../components/history.js';
import { problemsCard } from '../components/problems.js';
import { empty, failure, notFound, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { h } from '../dom.js';
import { count, matches, number } from '../format.js';
import { currentProblems, historyOf, problemsOf } from '../problems.js';
import { routeList } from '../queries.js';
import { parameter, url } from '../router.js';
import { allServices } from '../store.js';

/** @returns {Screen} */
export function routesScreen() {
  return { title: 'Routes', controls: filterInput('Filter routes'), content: whenLoaded(routeList(), cards) };
}

/**
 * @param {string} address Its URL.
 * @returns {Screen}
 */
export function routeScreen(address) {
  const { data, error } = routeList();
  const route = data?.Routes.find((route) => route.URL === address);
  if (data && !route) return notFound('Route', address);
  const service = allServices().find(({ name }) => name === route?.Service);
  /** @param {Problem[]} all */
  const select = (all) => [
    ...new Set([
      ...problemsOf('route', address, all),
      ...problemsOf('route', route?.Host ?? '', all),
      ...(service ? historyOf(service, all) : []),
    ]),
  ];
  return {
    title: address,
    parents: h('a', { href: '/routes' }, 'Routes'),
    content: [
      problemsCard(select(currentProblems().data?.Problems ?? []), false),
      failure(error),
      route && card('Details', details(route)),
      route && historySection('route', address, select),
    ],
  };
}

/** @param {Route} route */
function details(route) {
  const options = Object.entries(route.Options ?? {}).map(([name, value]) => h('div', {}, `${name}=${value}`));
  return facts([
    [
      'Service',
      [serviceOf(route), h('span.muted', {}, `, ${route.Asleep ? 'asleep' : count(route.ReadyTasks, 'ready task')}`)],
    ],
    route.Certificate !== null && ['Certificate', certificateStatus(route)],
    route.Pause !== undefined && ['Paused', route.Pause.Message || 'yes'],
    options.length > 0 && ['Options', options],
  ]);
}

/** @param {Route} route */
function serviceOf({ Service }) {
  return h('a', { href: url('services', Service) }, Service);
}

/**
 * @param {RouteList} list
 * @returns {Child}
 */
function cards(list) {
  if (list.Routes.length === 0)
    return empty('No routes yet', 'shoal service update --label-add shoal.route=HOST:PORT SERVICE');
  const routes = list.Routes.filter((route) => matches(parameter('q'), [route.URL, route.Service]));
  if (routes.length === 0) return empty('No route matches the filter');
  const services = new Set(routes.map((route) => route.Service));
  const tasks = list.Tasks.filter((task) => services.has(task.Service));
  const problems = (currentProblems().data?.Problems ?? []).filter(({ Rule, Subject }) =>
    Subject.Kind === 'route' ? matches(parameter('q'), [Subject.Name, Subject.Service ?? '']) : Rule === 'proxy_down',
  );
  const traffic = trafficColumns(list.LatencyBounds);
  return [
    problemsCard(problems, true),
    card(
      'By route',
      pagedTable('routes', routes, (route) => `${route.URL} ${route.Service}`, [
        {
          title: 'Route',
          cell: (route) => h('strong', {}, h('a', { href: url('routes', route.URL) }, route.URL)),
          style: 'text',
        },
        { title: 'Service', cell: serviceOf, style: 'wide' },
        { title: 'Ready', cell: readiness, style: 'wide' },
        { title: 'Certificate', cell: certificateStatus, style: 'wide' },
        {
          title: 'Expires',
          cell: ({ Certificate }) => (Certificate?.NotAfter ? relativeTime(Date.parse(Certificate.NotAfter)) : none()),
          style: 'wide',
        },
        ...traffic,
      ]),
    ),
    card(
      'By task',
      pagedTable('tasks', tasks, (task) => task.ID, [
        { title: 'Task', cell: (task) => h('strong', {}, task.Name) },
        { title: 'Node', cell: (task) => task.Hostname, style: 'wide' },
        ...traffic,
      ]),
    ),
  ];
}

/** @param {Route} route */
function readiness(route) {
  if (route.Pause) return statusText({ tone: 'busy', label: 'paused' });
  return route.Asleep ? 'asleep' : number(route.ReadyTasks);
}

/** @param {Route} route */
function certificateStatus({ Certificate }) {
  if (!Certificate) return none();
  const tone = Certificate.State === 'valid' ? 'good' : 'busy';
  return statusText({ tone: Certificate.Problem ? 'bad' : tone, label: Certificate.State });
}

/**
 * @param {number[]} bounds
 * @returns {Column<{Traffic: Traffic | null}>[]}
 */
function trafficColumns(bounds) {
  return [
    { title: 'Requests', cell: (row) => number(sum(row.Traffic?.Responses ?? [])) },
    { title: 'Errors', cell: (row) => number(row.Traffic?.Responses[4] ?? 0) },
    { title: 'Latency (95%)', cell: (row) => (row.Traffic ? percentile(row.Traffic.Latencies, bounds) : none()) },
  ];
}

/**
 * @param {number[]} counts
 * @param {number[]} bounds
 */
function percentile(counts, bounds) {
  const bound = bounds.find((_, index) => sum(counts.slice(0, index + 1)) >= 0.95 * sum(counts));
  return bound ? `≤ ${number(bound)} ms` : `> ${number(bounds.at(-1) ?? 0)} ms`;
}

/** @param {number[]} counts */
function sum(counts) {
  return counts.reduce((total, count) => total + count, 0);
}
