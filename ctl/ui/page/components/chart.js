// Draws recorded usage over time, with releases and problems on the time axis. All charts of a screen share a cursor,
// which follows the pointer or the arrow keys.

/** @import {Problem, UsagePoint} from '../types.js' */

import { h } from '../dom.js';
import { duration, timestamp } from '../format.js';
import { isEvent, problemStatus } from '../problems.js';
import { redraw, redrawNow } from '../redraw.js';
import { card } from './elements.js';

const HOUR = new Intl.DateTimeFormat('en-GB', { timeStyle: 'short' });
const DAY = new Intl.DateTimeFormat('en-GB', { weekday: 'short' });

/** @typedef {UsagePoint & {time: number}} Point */

/**
 * A `null` value leaves a gap. `style` has CSS classes. A series without one is only in the legend.
 * @typedef {{label: string, value: (point: Point) => number | null, style?: string}} Series
 */

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {Series[]} series
 * @property {{format: (value: number) => string, least: number, isBinary?: boolean}} unit `least` is the smallest scale.
 * @property {boolean} [isCount] Its values are sums over an interval, so without the cursor it shows their total.
 */

/**
 * Times and the `step` that a point covers are in milliseconds.
 * @typedef {{start: number, end: number, step: number, tickMinutes: number, points: Point[], marks: Problem[],
 *   cursor: {time: number | null}}} Timeline
 */

/**
 * @param {Chart} chart
 * @param {Timeline} timeline
 */
export function chartCard({ title, series, unit, isCount }, timeline) {
  const { points, step, cursor } = timeline;
  const drawn = series.filter(({ style }) => style);
  const top = scale(Math.max(...drawn.flatMap(({ value }) => points.map((point) => value(point) ?? 0))), unit);
  const time = cursor.time ?? points.at(-1)?.time ?? timeline.end;
  const isTotal = isCount && cursor.time === null;
  const selected = isTotal ? points : points.filter((point) => point.time <= time && time < point.time + step);
  const readings = series.map(({ label, value, style }) => {
    const values = selected.flatMap((point) => value(point) ?? []);
    return {
      label,
      style,
      text: values.length > 0 ? unit.format(values.reduce((sum, next) => sum + next)) : 'no data',
    };
  });
  const when = isTotal ? 'In total' : timestamp(selected[0]?.time ?? time);
  const slider = {
    role: 'slider',
    tabindex: 0,
    'aria-label': `${title} over time`,
    'aria-valuenow': Math.round(position(time, timeline)),
    'aria-valuetext': [when, ...readings.map(({ label, text }) => `${label} ${text}`)].join(', '),
  };
  return card(
    isCount ? `${title} per ${duration(step)}` : title,
    [
      h(
        'div.legend',
        {},
        readings.map(({ label, style, text }) => h('span', { class: style }, `${label} `, h('strong', {}, text))),
      ),
      h(
        'div.chart',
        {},
        h(
          'div.chart-scale',
          {},
          [top, top / 2, 0].map((value) => h('span', {}, unit.format(value))),
        ),
        h(
          'div.plot',
          { ...slider, ...cursorHandlers(timeline) },
          h(
            'svg',
            { viewBox: '0 0 100 100', preserveAspectRatio: 'none' },
            [0, 50, 100].map((y) => h('line', { x1: 0, x2: 100, y1: y, y2: y })),
            drawn.map(({ value, style }) => h('path', { class: style, d: steps(value, top, timeline) })),
            // A count of zero is not worth a colour.
            isCount && h('path.zero', { d: steps(() => 0, top, timeline) }),
          ),
          timeline.marks.map((problem) => mark(problem, timeline)),
          cursor.time !== null && h('span.cursor', { style: { left: `${position(time, timeline)}%` } }),
        ),
        h(
          'div.chart-times',
          {},
          ticks(timeline).map(({ time, label }) =>
            h('time', { style: { left: `${position(time, timeline)}%` } }, label),
          ),
        ),
      ),
    ],
    h('time.muted', {}, when),
  );
}

/**
 * Returns the top of the scale: a value above the data that is round, as is its half.
 * @param {number} highest
 * @param {Chart['unit']} unit
 */
export function scale(highest, { least, isBinary }) {
  const needed = Math.max(highest, least);
  if (isBinary) return 2 ** Math.ceil(Math.log2(needed));
  const power = 10 ** Math.floor(Math.log10(needed));
  return power * ([1, 2, 4, 6, 8].find((factor) => factor * power >= needed) ?? 10);
}

/**
 * Returns the percentage of the time axis that lies before `time`.
 * @param {number} time
 * @param {Timeline} timeline
 */
function position(time, { start, end }) {
  return Math.min(Math.max((time - start) / (end - start), 0), 1) * 100;
}

/**
 * Returns a path with a level line for each interval. Only adjacent intervals are connected.
 * @param {Series['value']} valueOf
 * @param {number} top
 * @param {Timeline} timeline
 */
export function steps(valueOf, top, timeline) {
  let path = '';
  let reached = NaN;
  for (const point of timeline.points) {
    const value = valueOf(point);
    if (value === null) continue;
    const y = (100 - (value / top) * 100).toFixed(1);
    path += point.time === reached ? `V${y}` : `M${position(point.time, timeline).toFixed(2)},${y}`;
    reached = point.time + timeline.step;
    path += `H${position(reached, timeline).toFixed(2)}`;
  }
  return path;
}

/**
 * Returns the round local times on the axis.
 * @param {Timeline} timeline
 */
export function ticks({ start, end, tickMinutes }) {
  const found = [];
  for (let minutes = 0; ; minutes += tickMinutes) {
    const time = new Date(start).setHours(0, minutes, 0, 0);
    if (time > end) return found;
    if (time >= start) found.push({ time, label: (minutes % (24 * 60) === 0 ? DAY : HOUR).format(time) });
  }
}

/**
 * @param {Problem} problem
 * @param {Timeline} timeline
 */
function mark(problem, timeline) {
  const since = Date.parse(problem.Since);
  const left = position(since, timeline);
  const width = position(problem.Ended ? Date.parse(problem.Ended) : timeline.end, timeline) - left;
  return h(isEvent(problem) ? 'span.moment' : 'span.period', {
    class: problemStatus(problem).tone,
    style: { left: `${left}%`, width: `${width}%` },
    title: `${timestamp(since)} ${problem.Title}`,
  });
}

/** @param {Timeline} timeline */
function cursorHandlers({ start, end, points, cursor }) {
  const onpointermove = (/** @type {PointerEvent} */ event) => {
    const { left, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    cursor.time = start + ((event.clientX - left) / width) * (end - start);
    redraw();
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    const time = cursor.time ?? Infinity;
    const next = {
      ArrowLeft: points.findLast((point) => point.time < time) ?? points[0],
      ArrowRight: points.find((point) => point.time > time) ?? points.at(-1),
      Home: points[0],
      End: points.at(-1),
    }[event.key];
    if (!next || event.altKey) return;
    event.preventDefault();
    cursor.time = next.time;
    redrawNow();
  };
  const onblur = () => {
    cursor.time = null;
    redraw();
  };
  // A finger leaves as soon as it is lifted, and would hide the values that it has asked for.
  const onpointerleave = (/** @type {PointerEvent} */ event) => event.pointerType === 'mouse' && onblur();
  return { onpointermove, onpointerdown: onpointermove, onpointerleave, onkeydown, onblur };
}
