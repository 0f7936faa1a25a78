// The history of a node, a service or a route: its charts, and its releases and problems in words. The URL has the
// length of the time range in `range`, and its end in `until`, unless it ends now.

/** @import {Child} from '../dom.js' */
/** @import {Resource} from '../resource.js' */
/** @import {Problem, UsageHistory} from '../types.js' */
/** @import {Chart, Timeline} from './chart.js' */

import { h, inputValue } from '../dom.js';
import { bytes, number, percent, seconds, sentence, timestamp } from '../format.js';
import { problemsOf, problemsSince } from '../problems.js';
import { keep, load } from '../resource.js';
import { parameter, setParameter, timeParameter } from '../router.js';
import { chartCard } from './chart.js';
import { card } from './elements.js';
import { pastProblems } from './problems.js';
import { empty, whenLoaded } from './states.js';

/** @typedef {Omit<Timeline, 'step' | 'points'>} Axis What all charts of a screen share. */

const HOUR = { name: '1h', minutes: 60, tickMinutes: 15 };
const RANGES = [
  { name: '15m', minutes: 15, tickMinutes: 5 },
  HOUR,
  { name: '6h', minutes: 6 * 60, tickMinutes: 60 },
  { name: '24h', minutes: 24 * 60, tickMinutes: 4 * 60 },
  { name: '7d', minutes: 7 * 24 * 60, tickMinutes: 24 * 60 },
];
/** How often the time axis advances. */
const REFRESH_MS = 5000;
/** About a chart's width. A request asks every node, so it is not repeated before the axis has moved by a pixel. */
const PIXELS = 720;

const BYTES = { format: bytes, least: 2 ** 20, isBinary: true };
const COUNT = { format: number, least: 2 };
const SHARE = { format: percent, least: 0.01 };

/** @type {Chart} */
const RESTARTS = {
  title: 'Restarts and kills',
  unit: COUNT,
  isCount: true,
  series: [
    { label: 'Restarts', value: (point) => point.Restarts, style: 'busy' },
    { label: 'Out-of-memory kills', value: (point) => point.OOMKills, style: 'bad' },
  ],
};

/** @type {Record<'node' | 'service' | 'route', Chart[]>} */
const CHARTS = {
  node: [
    {
      title: 'CPU',
      unit: { format: (cores) => `${number(cores)} ${cores === 1 ? 'core' : 'cores'}`, least: 0.1 },
      series: [{ label: 'Busy', value: (point) => point.CPU, style: 'busy' }],
    },
    {
      title: 'Memory',
      unit: BYTES,
      series: [
        { label: 'Peak', value: (point) => point.MemoryPeak, style: 'busy' },
        { label: 'Installed', value: (point) => point.MemoryLimit || null, style: 'neutral limit' },
        { label: 'Mean', value: (point) => point.Memory },
      ],
    },
    {
      title: 'Disk',
      unit: BYTES,
      series: [
        { label: 'Used', value: (point) => (point.DiskTotal ? point.DiskUsed : null), style: 'busy' },
        { label: 'Usable', value: (point) => point.DiskTotal || null, style: 'neutral limit' },
      ],
    },
    RESTARTS,
  ],
  service: [
    {
      title: 'CPU',
      unit: SHARE,
      series: [{ label: 'All tasks, as a share of one CPU', value: (point) => point.CPU, style: 'busy' }],
    },
    {
      title: 'Memory',
      unit: BYTES,
      series: [
        { label: 'Largest task', value: (point) => point.MemoryPeak || null, style: 'busy' },
        { label: 'Limit', value: (point) => point.MemoryLimit || null, style: 'neutral limit' },
        { label: 'All tasks', value: (point) => point.Memory },
      ],
    },
    {
      title: 'Disk I/O',
      unit: BYTES,
      isCount: true,
      series: [
        { label: 'Read', value: (point) => point.BlockRead, style: 'busy' },
        { label: 'Written', value: (point) => point.BlockWritten, style: 'warning' },
      ],
    },
    RESTARTS,
  ],
  route: [
    {
      title: 'Requests',
      unit: COUNT,
      isCount: true,
      series: [{ label: 'All', value: (point) => point.Requests, style: 'busy' }],
    },
    {
      title: 'Errors',
      unit: COUNT,
      isCount: true,
      series: [{ label: '5xx or abandoned', value: (point) => point.Errors, style: 'bad' }],
    },
    {
      title: 'Latency',
      unit: { format: (value) => `${number(Number(value.toFixed(1)))} ms`, least: 2 },
      series: [
        { label: 'Mean', value: (point) => (point.Requests ? point.LatencyMeanMillis : null), style: 'busy' },
        { label: '95%', value: (point) => (point.Requests ? point.LatencyP95Millis : null), style: 'warning' },
      ],
    },
  ],
};

/**
 * @param {keyof typeof CHARTS} kind
 * @param {string} id
 * @param {(problems: Problem[]) => Problem[]} select Returns those that concern the subject.
 * @param {string[]} routes The URLs of a service's routes, whose requests are shown too.
 * @returns {Child}
 */
export function historySection(kind, id, select, routes = []) {
  const { name, minutes, tickMinutes } = RANGES.find(({ name }) => name === parameter('range')) ?? HOUR;
  const until = timeParameter('until');
  const end = until ?? Math.ceil(Date.now() / REFRESH_MS) * REFRESH_MS;
  const start = end - minutes * 60_000;
  const period = `${name} ${until}`;
  const records = problemsSince(start, period);
  const marks = select(records.data?.Problems ?? []).filter((problem) => Date.parse(problem.Since) <= end);
  const cursor = keep(`cursor ${location.href}`, () => ({ time: null }));
  const axis = { start, end, tickMinutes, marks, cursor };
  const route = parameter('route');
  const link = (/** @type {string} */ range) => {
    const href = `?${new URLSearchParams({ range, ...(route && { route }), ...(until && { until: parameter('until') }) })}`;
    return h('a', { href, 'aria-current': range === name && 'true' }, range);
  };
  return [
    h(
      'div.section-title',
      {},
      h('h2', {}, 'History', until && h('span.muted', {}, ` until ${timestamp(until)}`)),
      h(
        'nav.ranges',
        { 'aria-label': 'Time range' },
        RANGES.map(({ name }) => link(name)),
        until && h('a', { href: `?${new URLSearchParams({ range: name, ...(route && { route }) })}` }, 'Now'),
      ),
    ),
    charts(kind, id, axis, period),
    routes.length > 0 && requests(routes, axis, period),
    card(
      'Releases and problems',
      whenLoaded(records, () => (marks.length > 0 ? pastProblems(marks, 10) : empty('None in this time range'))),
    ),
  ];
}

/**
 * Shows one route at a time, because each request asks every node. The default is a route that has a problem.
 * @param {string[]} routes
 * @param {Axis} axis
 * @param {string} period
 * @returns {Child}
 */
function requests(routes, axis, period) {
  const chosen = routes.find((route) => route === parameter('route'));
  const failing = routes.find((route) => problemsOf('route', route).length > 0);
  const value = chosen ?? failing ?? routes[0];
  const onchange = (/** @type {Event} */ event) => setParameter('route', inputValue(event));
  const options = routes.map((route) => h('option', { key: route, value: route }, route));
  return [
    h(
      'div.section-title',
      {},
      h('h2.nowrap', {}, 'Traffic'),
      h('select', { 'aria-label': 'Route', value, onchange }, options),
    ),
    charts('route', value, axis, period),
  ];
}

/**
 * @param {keyof typeof CHARTS} kind
 * @param {string} id
 * @param {Axis} axis
 * @param {string} period Identifies the time range, while the axis advances.
 * @returns {Child}
 */
function charts(kind, id, axis, period) {
  const { start, end } = axis;
  const path = `/history?${new URLSearchParams({ [kind]: id, since: seconds(start), until: seconds(end) })}`;
  /** @type {Resource<UsageHistory>} */
  const usage = load(`history ${id} ${period}`, { path, every: Math.max(REFRESH_MS, (end - start) / PIXELS) });
  return whenLoaded(usage, ({ StepSeconds, Points, Warnings = [] }) => {
    const points = Points.map((point) => ({ ...point, time: Date.parse(point.Time) }));
    /** @type {Timeline} */
    const timeline = { ...axis, step: StepSeconds * 1000, points };
    return [
      Warnings.length > 0 && h('p.notice.warning', {}, Warnings.map(sentence).join(' ')),
      points.length === 0
        ? h('div.card', {}, empty('No samples in this time range'))
        : h(
            'div.charts',
            {},
            CHARTS[kind].map((chart) => chartCard(chart, timeline)),
          ),
    ];
  });
}
