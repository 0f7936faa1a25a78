// The list of services, grouped by stack, and the screen of one stack.

/** @import {Screen} from '../components/shell.js' */
/** @import {Child} from '../dom.js' */
/** @import {Service} from '../types.js' */

import {
  badge,
  bar,
  card,
  filterInput,
  imageName,
  none,
  relativeTime,
  serviceLink,
  tags,
} from '../components/elements.js';
import { problemsCard } from '../components/problems.js';
import { historyCards, releaseCard, revisions } from '../components/revisions.js';
import { empty, notFound } from '../components/states.js';
import { paged, pagedTable, table } from '../components/table.js';
import { h } from '../dom.js';
import { compareText, count, matches, number, pairs } from '../format.js';
import { problemsOf } from '../problems.js';
import { hasRole } from '../rights.js';
import { parameter, url } from '../router.js';
import { isJob, isUpdating, serviceStatus } from '../status.js';
import { allServices } from '../store.js';

/** @type {import('../components/table.js').Column<Service>[]} */
const COLUMNS = [
  { title: 'Service', cell: (service) => h('strong', {}, serviceLink(service)) },
  { title: 'Status', cell: status },
  { title: 'Tasks', cell: replicas },
  { title: 'Image', cell: (service) => imageName(service.image), style: 'wide' },
  { title: 'Ports', cell: (service) => (service.ports.length > 0 ? tags(ports(service)) : none()), style: 'wide' },
  { title: 'Changed', cell: (service) => relativeTime(service.updatedAt), style: 'wide muted' },
];

/** @returns {Screen} */
export function servicesScreen() {
  const query = parameter('q');
  const found = allServices()
    .filter((service) =>
      matches(query, [
        service.name,
        service.image,
        service.mode,
        serviceStatus(service).label,
        ...pairs(service.labels),
      ]),
    )
    .sort((a, b) => Number(a.stack === '') - Number(b.stack === '') || compareText(a.stack, b.stack));
  const { shown, pager } = paged('services', found);
  const stacks = [...new Set(shown.map((service) => service.stack))].map((stack) => {
    const title = stack ? h('a', { href: url('stacks', stack) }, stack) : 'Not in a stack';
    return h(
      'section.card.services',
      { key: stack, 'aria-label': stack || 'Not in a stack' },
      h(
        'div.card-title',
        {},
        h('h2', {}, stack && h('span.muted', {}, 'Stack '), title),
        h('span.muted', {}, count(found.filter((service) => service.stack === stack).length, 'service')),
      ),
      table(
        shown.filter((service) => service.stack === stack),
        (service) => service.id,
        COLUMNS,
      ),
    );
  });
  const nothing = query
    ? empty('No service matches the filter')
    : empty('No services yet', 'shoal stack deploy -c stack.yml NAME');
  return {
    title: 'Services',
    controls: filterInput('Filter services'),
    content: found.length === 0 ? h('div.card', {}, nothing) : [stacks, pager],
  };
}

/**
 * @param {string} name
 * @returns {Screen}
 */
export function stackScreen(name) {
  const services = allServices().filter((service) => service.stack === name);
  const history = revisions(name);
  if (services.length === 0 && !history.data?.length) return notFound('Stack', name);
  return {
    title: name,
    parents: h('a', { href: '/services' }, 'Services'),
    status: badge({ tone: 'neutral', label: 'stack' }),
    controls:
      hasRole('operator', name) && h('a', { href: `/logs?${new URLSearchParams({ stack: name })}` }, 'Search its logs'),
    content: [
      releaseCard(history.data ?? []),
      problemsCard(problemsOf('stack', name), true),
      card(
        'Services',
        h(
          'div.services',
          {},
          pagedTable('services', services, (service) => service.id, COLUMNS),
        ),
      ),
      historyCards(history),
    ],
  };
}

/** @param {Service} service */
function status(service) {
  const { tone, label } = serviceStatus(service);
  const hasProgress = isUpdating(service) && !service.canary;
  return badge({ tone, label: hasProgress ? `${label} ${service.update?.done}/${service.desired}` : label });
}

/**
 * @param {Service} service
 * @returns {Child}
 */
function replicas(service) {
  const { running, desired, nextRun, autoscale } = service;
  if (isJob(service)) {
    return h(
      'span.muted',
      {},
      nextRun === null ? `job, ${number(service.completed)} completed` : ['next run ', relativeTime(nextRun)],
    );
  }
  return h(
    'div.replicas',
    {},
    bar(desired > 0 ? running / desired : 0, serviceStatus(service).tone),
    h(
      'span',
      {},
      `${number(running)}/${number(desired)}`,
      service.mode === 'global' && h('span.muted.wide', {}, ' global'),
      autoscale && h('span.muted.wide', { title: 'Autoscaling range' }, ` (${autoscale.Min}–${autoscale.Max})`),
    ),
  );
}

/** @param {Service} service */
export function ports(service) {
  return service.ports.map(
    ({ published, target, protocol, mode }) =>
      `${published || 'any'}:${target}/${protocol}${mode === 'host' ? ' (host)' : ''}`,
  );
}
