// A stack's release in progress, its revisions, and the changes of the one that the URL selects.

/** @import {Tone} from '../status.js' */
/** @import {Child} from '../dom.js' */
/** @import {Resource} from '../resource.js' */
/** @import {Revision, RevisionService} from '../types.js' */
/** @import {Column} from './table.js' */

import { h } from '../dom.js';
import { load } from '../resource.js';
import { mayAct } from '../rights.js';
import { parameter, url } from '../router.js';
import { actionButton } from './action-dialog.js';
import { diffView } from './diff.js';
import { badge, card, none, relativeTime } from './elements.js';
import { failure } from './states.js';
import { pagedTable, table } from './table.js';

/** @type {Record<string, Tone>} */
const TONES = {
  applying: 'busy',
  monitoring: 'busy',
  reverting: 'busy',
  succeeded: 'good',
  reverted: 'warning',
  failed: 'bad',
};

/** @type {Column<Revision>[]} */
const COLUMNS = [
  {
    title: 'Revision',
    cell: (row) => h('a', { href: `${url('stacks', row.Stack)}?revision=${row.Number}` }, `Revision ${row.Number}`),
  },
  { title: 'Created', cell: (row) => relativeTime(Date.parse(row.CreatedAt)) },
  { title: 'Author', cell: (row) => row.Author || none() },
  { title: 'Origin', cell: (row) => row.Origin, style: 'wide' },
  { title: 'Result', cell: stateBadge },
  { title: 'Details', cell: details, style: 'text' },
];

/** @type {Column<RevisionService>[]} */
const PROGRESS_COLUMNS = [
  { title: 'Service', cell: (row) => h('a', { href: url('services', row.Name) }, row.Name) },
  { title: 'Change', cell: (row) => row.Action },
  { title: 'Progress', cell: (row) => row.Status, style: 'text' },
];

/**
 * A stack label can hold any text, but only a valid name can be part of a request.
 * @param {string} stack
 * @returns {Resource<Revision[]>}
 */
export function revisions(stack) {
  return /^[a-z\d][\w.-]*$/i.test(stack)
    ? load(`/stacks/${stack}/revisions`, { every: 1000 })
    : { data: [], error: '' };
}

/**
 * @param {Revision[]} all
 * @returns {Child}
 */
export function releaseCard(all) {
  const active = all.find((revision) => TONES[revision.State] === 'busy');
  return (
    active &&
    card(
      `Release of revision ${active.Number}`,
      pagedTable('release', active.Services, (row) => row.Name, PROGRESS_COLUMNS),
      stateBadge(active),
    )
  );
}

/**
 * @param {Resource<Revision[]>} resource
 * @returns {Child}
 */
export function historyCards({ data = [], error }) {
  const selected = data.find((revision) => String(revision.Number) === parameter('revision')) ?? data.at(-1);
  if (!selected) return failure(error);
  const canReturn = selected !== data.at(-1) && selected.Services.every((service) => service.Applied);
  return [
    card('Revisions', [failure(error), table([...data].reverse(), (row) => row.Number, COLUMNS)]),
    card(`Changes in revision ${selected.Number}`, diffView(selected), canReturn && rollbackButton(selected)),
  ];
}

/** @param {Revision} revision */
function rollbackButton({ Stack: stack, Number: revision }) {
  if (!mayAct('deployer', stack)) return false;
  return actionButton({
    label: `Roll back to revision ${revision}`,
    title: `Roll back ${stack}`,
    description:
      'Gives every service the spec that it had then. No job or pre_start step runs, and data changes are not undone.',
    action: () => ({ kind: 'stack-rollback', stack, revision }),
    done: `Rolling back ${stack}`,
  });
}

/** @param {Revision} revision */
function stateBadge({ State }) {
  return badge({ tone: TONES[State] ?? 'neutral', label: State });
}

/** @param {Revision} revision */
function details({ Failure, JobRan, Services }) {
  if (!Failure) return Services.map((service) => service.Name).join(', ');
  return `${Failure.Service}: ${Failure.Reason}${JobRan ? '. A job ran, and data changes are not undone.' : ''}`;
}
