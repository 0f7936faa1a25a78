// The changes of a stack's revision, field by field.

/** @import {Child} from '../dom.js' */
/** @import {FieldChange, Revision} from '../types.js' */

import { h } from '../dom.js';
import { none } from './elements.js';
import { empty } from './states.js';
import { pagedTable } from './table.js';

/** @type {import('./table.js').Column<FieldChange & {service: string}>[]} */
const COLUMNS = [
  { title: 'Service', cell: (row) => h('strong', {}, row.service) },
  { title: 'Field', cell: (row) => row.Field, style: 'text' },
  { title: 'Before', cell: (row) => value(row.Before), style: 'text' },
  { title: 'After', cell: (row) => value(row.After), style: 'text' },
];

/**
 * @param {Revision} revision
 * @returns {Child}
 */
export function diffView(revision) {
  const rows = revision.Services.flatMap(({ Name, Action, Changes }) => {
    const summary = Action === 'update' ? [] : [{ Field: `${Action} the service`, Before: null, After: null }];
    return [...summary, ...Changes].map((change) => ({ ...change, service: Name }));
  });
  if (rows.length === 0) return empty('No service changes');
  return pagedTable(`diff ${revision.Number}`, rows, (row) => `${row.service} ${row.Field}`, COLUMNS);
}

/** @param {string | null} text */
function value(text) {
  return text === null ? none() : h('code', {}, text.replace(/(@sha256:.{12}).*/, '$1'));
}
