// Tables and other long lists, shown one page at a time so that their size does not depend on the swarm's.

/** @import {Child} from '../dom.js' */

import { h } from '../dom.js';
import { number } from '../format.js';
import { redrawNow } from '../redraw.js';
import { keep } from '../resource.js';

const ROWS_PER_PAGE = 50;

/**
 * `style` has CSS classes: `number` aligns right, and `text` is for sentences. On a narrow screen a row wraps, each
 * `text` cell gets its own line, and `wide` cells are hidden.
 * @template T
 * @typedef {{title: string, cell: (row: T) => Child, style?: string}} Column
 */

/**
 * Returns the current page of a list, and the buttons that turn it.
 * @template T
 * @param {string} name Identifies the list within its screen.
 * @param {T[]} items
 */
export function paged(name, items, size = ROWS_PER_PAGE) {
  const state = keep(`page ${name} ${location.pathname}${location.search}`, () => ({ page: 0 }));
  const last = Math.max(0, Math.ceil(items.length / size) - 1);
  state.page = Math.min(state.page, last);
  const start = state.page * size;
  const shown = items.slice(start, start + size);
  const turn = (/** @type {string} */ label, /** @type {number} */ page) => {
    const isOutside = page < 0 || page > last;
    const onclick = () => {
      if (!isOutside) state.page = page;
      redrawNow();
    };
    // A disabled button would lose the keyboard focus.
    return h('button', { type: 'button', 'aria-disabled': String(isOutside), onclick }, label);
  };
  const pager =
    last > 0 &&
    h(
      'nav.pager',
      { 'aria-label': `Pages of ${name}` },
      h('span.muted', {}, `${number(start + 1)}–${number(start + shown.length)} of ${number(items.length)}`),
      turn('Previous', state.page - 1),
      turn('Next', state.page + 1),
    );
  return { shown, pager };
}

/**
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string | number} key
 * @param {Column<T>[]} columns
 */
export function table(rows, key, columns) {
  return h(
    'div.table',
    {},
    h(
      'table',
      {},
      h(
        'thead',
        {},
        h(
          'tr',
          {},
          columns.map(({ title, style }) => h('th', { scope: 'col', class: style }, title)),
        ),
      ),
      h(
        'tbody',
        {},
        rows.map((row) =>
          h(
            'tr',
            { key: key(row) },
            columns.map(({ title, cell, style }) => h('td', { class: style, 'data-title': title }, cell(row))),
          ),
        ),
      ),
    ),
  );
}

/**
 * @template T
 * @param {string} name
 * @param {T[]} rows
 * @param {(row: T) => string | number} key
 * @param {Column<T>[]} columns
 * @returns {Child}
 */
export function pagedTable(name, rows, key, columns) {
  const { shown, pager } = paged(name, rows);
  return [table(shown, key, columns), pager];
}
