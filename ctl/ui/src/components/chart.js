// Graphs of the recent CPU and memory usage of a node or a service.

/** @import {Point} from '../usage.js' */

import { h } from '../dom.js';
import { bytes, clock, duration, percent } from '../format.js';
import { card } from './elements.js';

/** The time axis starts this short and grows with the history, so that a new graph is not mostly empty. */
const SPAN_MIN_MS = 30_000;
/** Samples further apart than this are not connected. */
const GAP_MS = 30_000;

/**
 * @param {Point[]} points
 * @param {{cpus: number, memory: number}} [capacity] Fixes the scales. Without it, they follow the data.
 */
export function usageCharts(points, capacity) {
  const cpu = points.flatMap(({ time, cpu }) => (cpu === null ? [] : [{ time, value: cpu / (capacity?.cpus || 1) }]));
  const memory = points.map(({ time, memory }) => ({ time, value: memory }));
  return h(
    'div.columns',
    {},
    chart('CPU', cpu, capacity ? 1 : ceiling(cpu, 0.01), percent, capacity ? 'of all CPUs' : 'of one CPU'),
    chart('Memory', memory, capacity?.memory || ceiling(memory, 2 ** 20), bytes, capacity ? 'in use' : 'all tasks'),
  );
}

/**
 * Returns the smallest `minimum` times a power of two that leaves some room above the data.
 * @param {{value: number}[]} samples
 * @param {number} minimum
 */
function ceiling(samples, minimum) {
  const highest = Math.max(minimum, ...samples.map(({ value }) => value * 1.1));
  return minimum * 2 ** Math.ceil(Math.log2(highest / minimum));
}

/**
 * @param {string} title
 * @param {{time: number, value: number}[]} samples
 * @param {number} top
 * @param {(value: number) => string} format
 * @param {string} unit
 */
function chart(title, samples, top, format, unit) {
  const latest = samples.at(-1);
  const end = latest?.time ?? 0;
  const span = Math.max(SPAN_MIN_MS, end - (samples[0]?.time ?? 0));
  /** @type {[x: number, y: number][][]} */
  const runs = [];
  samples.forEach(({ time, value }, index) => {
    if (time - (samples[index - 1]?.time ?? -Infinity) > GAP_MS) runs.push([]);
    runs.at(-1)?.push([100 - ((end - time) / span) * 100, 100 - Math.min(value / top, 1) * 100]);
  });
  const line = runs.map((run) => `M${run.join('L')}`).join('');
  const area = runs.map((run) => `M${run[0]?.[0]},100L${run.join('L')}V100Z`).join('');
  const current =
    latest && h('span', {}, h('strong.figure', {}, format(latest.value)), h('span.muted', {}, ` ${unit}`));
  const label = `${title} over the last ${duration(span)}`;
  return card(
    title,
    h(
      'div.chart',
      {},
      h(
        'div.chart-scale',
        {},
        [top, top / 2, 0].map((value) => h('span', {}, format(value))),
      ),
      h(
        'svg',
        { viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': label },
        [0, 50, 100].map((y) => h('line', { x1: 0, x2: 100, y1: y, y2: y })),
        h('path.area', { d: area }),
        h('path.line', { d: line }),
      ),
      h('div.chart-times', {}, latest && [h('time', {}, clock(end - span)), h('time', {}, clock(end))]),
    ),
    current ?? h('span.muted', {}, 'Sampling…'),
  );
}
