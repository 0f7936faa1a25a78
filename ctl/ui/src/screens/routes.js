// The HTTP routes and their tasks, with the requests since the nodes' proxies started.

/** @import {Screen} from '../components/shell.js' */
/** @import {Column} from '../components/table.js' */
/** @import {Child} from '../dom.js' */
/** @import {Route, RouteList, Traffic} from '../types.js' */

import { card, filterInput, none, relativeTime, statusText } from '../components/elements.js';
import { problemList } from '../components/problems.js';
import { empty, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { diagnoseRoutes, groupProblems } from '../diagnosis.js';
import { h } from '../dom.js';
import { matches, number } from '../format.js';
import { routeList } from '../queries.js';
import { parameter, url } from '../router.js';
import { store } from '../store.js';

/** @returns {Screen} */
export function routesScreen() {
  return { title: 'Routes', controls: filterInput('Filter routes'), content: whenLoaded(routeList(2000), cards) };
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
  const problems = groupProblems(diagnoseRoutes({ ...list, Routes: routes }, store.nodes));
  const traffic = trafficColumns(list.LatencyBounds);
  return [
    problems.length > 0 && card('Problems', problemList(problems, false)),
    card(
      'By route',
      pagedTable('routes', routes, (route) => `${route.URL} ${route.Service}`, [
        { title: 'Route', cell: (route) => h('strong', {}, route.URL), style: 'text' },
        {
          title: 'Service',
          cell: (route) => h('a', { href: url('services', route.Service) }, route.Service),
          style: 'wide',
        },
        { title: 'Ready', cell: (route) => (route.Asleep ? 'asleep' : number(route.ReadyTasks)), style: 'wide' },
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
