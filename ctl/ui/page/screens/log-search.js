// Searches the logs of a stack or a service in a time range, including those of removed tasks. The URL has the search.

/** @import {Screen} from '../components/shell.js' */
/** @import {Child} from '../dom.js' */
/** @import {LogSearch} from '../types.js' */

import { logLines } from '../components/log-lines.js';
import { empty, failure, whenLoaded } from '../components/states.js';
import { h, inputValue } from '../dom.js';
import { count, localTime, seconds } from '../format.js';
import { keep, load } from '../resource.js';
import { hasRole } from '../rights.js';
import { navigate, parameter, timeParameter } from '../router.js';
import { allServices, readableTaskName, shortId } from '../store.js';

const DEFAULT_RANGE_MS = 60 * 60_000;

/** @returns {Screen} */
export function logSearchScreen() {
  const kind = parameter('stack') ? 'stack' : 'service';
  // The fields that have been edited take effect when the form is submitted.
  const form = keep(`log search ${location.search}`, () => {
    const until = timeParameter('until');
    const since = timeParameter('since') ?? (until ?? Date.now()) - DEFAULT_RANGE_MS;
    const query = new URLSearchParams({ [kind]: parameter(kind), since: seconds(since), grep: parameter('grep') });
    if (until) query.set('until', seconds(until));
    const source = parameter(kind) && `${kind} ${parameter(kind)}`;
    const fields = { source, grep: parameter('grep'), since: localTime(since), until: until ? localTime(until) : '' };
    return { fields, query, submissions: 0 };
  });
  const { fields } = form;
  const bind = (/** @type {keyof typeof fields} */ name) => ({
    value: fields[name],
    oninput: (/** @type {Event} */ event) => (fields[name] = inputValue(event)),
  });
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const [kind, ...name] = fields.source.split(' ');
    const query = new URLSearchParams({ [kind]: name.join(' '), since: seconds(Date.parse(fields.since)) });
    if (fields.until) query.set('until', seconds(Date.parse(fields.until)));
    if (fields.grep) query.set('grep', fields.grep);
    form.submissions += 1;
    navigate(`?${query}`);
  };
  const time = { type: 'datetime-local', step: 1 };
  const search = () => load(`logs ${form.submissions} ${form.query}`, { path: `/logs?${form.query}`, retry: Infinity });
  return {
    title: 'Log search',
    content: [
      h(
        'form.controls.log-search',
        { onsubmit },
        h('label.field', {}, 'Logs of', h('select', { ...bind('source'), required: true }, sources(fields.source))),
        h('label.field', {}, 'Regular expression', h('input', { ...bind('grep'), type: 'search' })),
        h('label.field', {}, 'Since', h('input', { ...bind('since'), ...time, required: true })),
        h('label.field', {}, 'Until', h('input', { ...bind('until'), ...time })),
        h('button.primary', { type: 'submit' }, 'Search'),
      ),
      parameter(kind) ? whenLoaded(search(), results) : h('div.card', {}, empty('Choose a stack or a service')),
    ],
  };
}

/** @param {string} selected It may have been removed. */
function sources(selected) {
  const services = allServices().filter((service) => hasRole('operator', service.stack));
  const stacks = services.filter(({ stack }) => stack).map(({ stack }) => `stack ${stack}`);
  const all = new Set([...stacks, ...services.map(({ name }) => `service ${name}`), selected]);
  return [...all].map((source) => h('option', { key: source, value: source, hidden: !source }, source));
}

/**
 * @param {LogSearch} search
 * @returns {Child}
 */
function results({ lines, isTruncated, errors }) {
  const named = lines.map((line, key) => ({ ...line, key, name: readableTaskName(line.name) || shortId(line.task) }));
  return [
    errors.length > 0 && failure(`The result is incomplete: ${errors.join('; ')}`),
    isTruncated
      ? h(
          'p.notice.warning',
          {},
          `Only the last ${count(lines.length, 'line')} are shown. Set Until to see earlier ones.`,
        )
      : h('p.muted', {}, `${count(lines.length, 'line')} found.`),
    logLines(named, [...new Set(named.map((line) => line.name))].sort(), empty('No lines in this time range match')),
  ];
}
