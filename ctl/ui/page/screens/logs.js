// The logs of all tasks of a service, merged by time and followed live.

/** @import {Child} from '../dom.js' */
/** @import {LogLine, Service} from '../types.js' */

import { errorText, follow } from '../api.js';
import { filterInput, filterSelect } from '../components/elements.js';
import { logLines, plainText } from '../components/log-lines.js';
import { empty, failure, loading } from '../components/states.js';
import { h } from '../dom.js';
import { compareText, matches } from '../format.js';
import { taskHistory } from '../queries.js';
import { redraw, redrawNow } from '../redraw.js';
import { keep } from '../resource.js';
import { parameter } from '../router.js';
import { shortId, taskName, tasksOf } from '../store.js';

/** Filters search the kept lines. Fewer are shown, because each one is several elements. */
const LINES = { kept: 5000, shown: 500 };
const RETRY_MS = 2000;

/** @typedef {LogLine & {key: number}} Line */

/**
 * `paused` has the lines that were there when the user paused. `names` outlive the tasks that they were read from.
 * @typedef {{lines: Line[], paused: Line[] | null, isOpen: boolean, error: string, names: Map<string, string>}} Log
 */

/**
 * @param {Service} service
 * @returns {Child}
 */
export function logsTab(service) {
  const log = keep(`logs ${service.id}`, (signal) => {
    /** @type {Log} */
    const log = { lines: [], paused: null, isOpen: false, error: '', names: new Map() };
    void read(service, log, signal);
    return log;
  });
  const known = [...(taskHistory(service).data ?? []), ...tasksOf(service)];
  const logged = new Set(log.lines.map((line) => line.task));
  log.names = new Map([...log.names].filter(([id]) => logged.has(id)));
  for (const task of known) log.names.set(task.id, taskName(task));
  const choices = [...new Set(log.names.values())].sort(compareText);

  const [task, query] = [parameter('task'), parameter('q')];
  const nameOf = (/** @type {Line} */ line) => log.names.get(line.task) ?? shortId(line.task);
  const lines = (log.paused ?? log.lines)
    .filter((line) => (task === '' || nameOf(line) === task) && matches(query, [line.text]))
    .slice(-LINES.shown)
    .map((line) => ({ ...line, name: nameOf(line) }));
  const onclick = () => {
    log.paused = log.paused ? null : [...log.lines];
    redrawNow();
  };
  const nothing = empty(log.lines.length > 0 ? 'No line matches the filters' : 'No log lines yet');
  return [
    h(
      'div.controls',
      {},
      filterSelect('task', 'Task', 'All tasks', choices),
      filterInput('Filter lines'),
      h('button', { type: 'button', onclick }, log.paused ? 'Resume' : 'Pause'),
      h('a', { href: `/logs?service=${service.name}` }, 'Search older logs'),
    ),
    failure(log.error),
    logLines(lines, choices, log.isOpen || log.error ? nothing : loading()),
  ];
}

/**
 * Follows the logs until the signal fires. Each new connection starts with the recent lines again.
 * @param {Service} service
 * @param {Log} log
 * @param {AbortSignal} signal
 */
async function read(service, log, signal) {
  let key = 0;
  const opened = () => {
    Object.assign(log, { lines: [], isOpen: true, error: '' });
    redraw();
  };
  /** @param {LogLine | {error: string}} line */
  const receive = (line) => {
    if ('error' in line) {
      log.error = line.error;
    } else {
      const position = log.lines.findLastIndex((earlier) => earlier.time <= line.time) + 1;
      log.lines.splice(position, 0, { ...line, text: plainText(line), key: key++ });
      if (log.lines.length > LINES.kept) log.lines.shift();
    }
    redraw();
  };
  while (!signal.aborted) {
    await follow(`/services/${service.id}/logs`, signal, receive, { opened }).catch(
      (error) => (log.error = errorText(error)),
    );
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
