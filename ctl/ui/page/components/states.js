// What a screen shows instead of its data: loading, empty, failed or not found.

/** @import {Child} from '../dom.js' */
/** @import {Resource} from '../resource.js' */
/** @import {Screen} from './shell.js' */

import { h } from '../dom.js';
import { sentence } from '../format.js';

export function loading(text = 'Loading') {
  return h('div.placeholder', { role: 'status' }, h('span.spinner'), `${text}…`);
}

/**
 * @param {string} title
 * @param {string} [command] A command that creates the first item.
 */
export function empty(title, command) {
  return h(
    'div.placeholder.empty',
    {},
    h('strong', {}, title),
    command && h('p', {}, 'Create one with ', h('code', {}, command)),
  );
}

/** @param {string} message Nothing is shown if it is empty. */
export function failure(message) {
  return message !== '' && h('p.notice.bad', { role: 'alert' }, sentence(message));
}

/**
 * Shows a resource's data once it has loaded, and the error of its last request.
 * @template T
 * @param {Resource<T>} resource
 * @param {(data: T) => Child} view
 * @returns {Child}
 */
export function whenLoaded({ data, error }, view) {
  return [failure(error), data === undefined ? !error && loading() : view(data)];
}

/**
 * @param {string} kind
 * @param {string} name
 * @returns {Screen}
 */
export function notFound(kind, name) {
  return {
    title: `${kind} not found`,
    content: h(
      'div.card',
      {},
      h(
        'div.placeholder.empty',
        {},
        h('p', {}, h('code', {}, name), ' does not exist, or has been removed.'),
        h('a', { href: '/' }, 'Go to the overview'),
      ),
    ),
  };
}
