// The audit log of all nodes, newest first. The daemon applies the filters.

/** @import {Screen} from '../components/shell.js' */
/** @import {Column} from '../components/table.js' */
/** @import {AuditEntry, AuditLog} from '../types.js' */

import { dateTime, filterSelect, none, statusText } from '../components/elements.js';
import { empty, failure, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { h, inputValue } from '../dom.js';
import { seconds } from '../format.js';
import { keep, load } from '../resource.js';
import { parameter, setParameter } from '../router.js';

/** Ten pages. */
const ENTRIES_MAX = 500;
/** Each request makes every node search its log, so it waits for a pause in typing. */
const TYPING_MS = 300;
const TONES = /** @type {const} */ ({ ok: 'good', failed: 'warning', refused: 'bad' });

/** @type {Column<AuditEntry>[]} */
const COLUMNS = [
  { title: 'Time', cell: (entry) => dateTime(Date.parse(entry.Time)), style: 'muted' },
  { title: 'User', cell: (entry) => [entry.User || none(), h('div.detail', {}, `${entry.Address} via ${entry.Node}`)] },
  { title: 'Action', cell: (entry) => entry.Action, style: 'text' },
  { title: 'Object', cell: (entry) => entry.Object || none(), style: 'text' },
  { title: 'Result', cell: (entry) => statusText({ tone: TONES[entry.Result], label: entry.Result }) },
  {
    title: 'Details',
    cell: (entry) => [...entry.Fields, entry.Detail].filter(Boolean).join(', '),
    style: 'muted text',
  },
];

/** @returns {Screen} */
export function auditScreen() {
  const filters = keep('audit', () => ({ query: '', typedAt: 0 }));
  if (Date.now() - filters.typedAt > TYPING_MS) filters.query = query();
  /** @type {(name: string, label: string, type: string) => import('../dom.js').View} */
  const field = (name, label, type) => {
    const oninput = (/** @type {Event} */ event) => {
      filters.typedAt = Date.now();
      setParameter(name, inputValue(event));
    };
    return h('label.field', {}, label, h('input', { type, value: parameter(name), oninput }));
  };
  return {
    title: 'Audit log',
    controls: filterSelect('result', 'Result', 'All results', Object.keys(TONES)),
    content: [
      h(
        'div.controls',
        {},
        field('user', 'User', 'search'),
        field('action', 'Action', 'search'),
        field('object', 'Object', 'search'),
        field('since', 'Since', 'datetime-local'),
        field('until', 'Until', 'datetime-local'),
      ),
      h('div.card', {}, whenLoaded(load(`/audit?${filters.query}`, { every: 10_000 }), entries)),
    ],
  };
}

function query() {
  const query = new URLSearchParams({ limit: String(ENTRIES_MAX) });
  for (const name of ['user', 'action', 'object', 'result']) {
    if (parameter(name)) query.set(name, parameter(name));
  }
  for (const name of ['since', 'until']) {
    const time = Date.parse(parameter(name));
    if (time > 0) query.set(name, seconds(time));
  }
  return query.toString();
}

/** @param {AuditLog} log */
function entries({ Entries, Truncated, Errors }) {
  return [
    Errors.length > 0 && failure(`Some entries are missing: ${Errors.join('; ')}`),
    Entries.length === 0
      ? empty('No entries found')
      : pagedTable('entries', [...Entries].reverse(), (entry) => entry.Time, COLUMNS),
    Truncated && h('p.card-text.muted', {}, 'Earlier entries match too. Set Until to see them.'),
  ];
}
