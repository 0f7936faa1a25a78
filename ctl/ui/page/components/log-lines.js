// Shows log lines with their time and task.

/** @import {Child} from '../dom.js' */
/** @import {LogLine} from '../types.js' */

import { h } from '../dom.js';
import { nodeLabel } from '../store.js';
import { dateTime } from './elements.js';

/** The number of `color-N` classes. */
const COLORS = 6;
// eslint-disable-next-line no-control-regex -- Terminal colour sequences start with the escape character.
const TERMINAL_COLORS = /\x1b\[[0-9;]*m/g;

/** @param {LogLine} line */
export function plainText(line) {
  return line.text.replace(TERMINAL_COLORS, '').trimEnd();
}

/**
 * @param {(LogLine & {key: number})[]} lines
 * @param {string[]} names The order of the tasks' names decides their colours.
 * @param {Child} placeholder Shown if there are no lines.
 */
export function logLines(lines, names, placeholder) {
  const colors = new Map(names.map((name, index) => [name, `color-${index % COLORS}`]));
  const views = lines.map((line) =>
    h(
      'div.log-line',
      { key: line.key, class: line.stream },
      dateTime(line.time),
      h(
        'span.log-task',
        { class: colors.get(line.name), title: `Task ${line.task} on ${nodeLabel(line.node)}` },
        line.name,
      ),
      h('span.log-text', {}, plainText(line)),
    ),
  );
  return h(
    'div.card.log',
    { role: 'log', 'aria-label': 'Logs', 'aria-live': 'off', tabindex: 0 },
    h('div', {}, lines.length > 0 ? views : placeholder),
  );
}
