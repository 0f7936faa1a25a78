// Small elements that many screens use: cards, badges, meters, links and filters.

/** @import {Child} from '../dom.js' */
/** @import {Status} from '../status.js' */
/** @import {Service} from '../types.js' */

import { h, inputValue } from '../dom.js';
import { number, pairs, percent, relative, shortImage, timestamp } from '../format.js';
import { parameter, setParameter, url } from '../router.js';
import { hostname, nodeLabel, store } from '../store.js';
import { icon } from './icons.js';

/** The most links in a table cell or a group of problems. */
const LINKS_MAX = 8;

/**
 * @param {string} title
 * @param {Child} content
 * @param {Child} [aside] Shown at the right of the title.
 */
export function card(title, content, aside) {
  return h(
    'section.card',
    { key: title, 'aria-label': title },
    h('div.card-title', {}, h('h2', {}, title), aside),
    content,
  );
}

/** @param {Status} status */
export function badge({ tone, label }) {
  return h('span.badge', { class: tone }, label);
}

/** @param {Status} status */
export function statusText({ tone, label }) {
  return h('span.status', { class: tone }, label);
}

export function none() {
  return h('span.muted.none', {}, '–');
}

/**
 * A bar for a fraction, with its percentage.
 * @param {string} label
 * @param {number | null} fraction
 */
export function meter(label, fraction) {
  const tone = fraction !== null && fraction >= 0.9 ? 'warning' : 'busy';
  return h(
    'div.meter',
    { title: label },
    bar(fraction ?? 0, tone),
    h('span', {}, fraction === null ? none() : percent(fraction)),
  );
}

/**
 * @param {number} fraction
 * @param {string} tone
 */
export function bar(fraction, tone) {
  return h('span.bar', { class: tone, style: { '--fill': `${Math.min(fraction, 1) * 100}%` } });
}

/** @param {number} time */
export function relativeTime(time) {
  return h('time', { title: timestamp(time) }, relative(time, Date.now()));
}

/** @param {number} time */
export function dateTime(time) {
  return h('time', {}, timestamp(time));
}

/**
 * @param {number} time
 * @returns {Child}
 */
export function dateAndAge(time) {
  return [dateTime(time), ' ', h('span.muted.nowrap', {}, `(${relative(time, Date.now())})`)];
}

/** @param {Service} service */
export function serviceLink(service) {
  return h('a', { href: url('services', service.name) }, service.name);
}

/** @param {Service[]} services */
export function serviceLinks(services) {
  return linkList(services, serviceLink);
}

/**
 * @template T
 * @param {T[]} items
 * @param {(item: T) => Child} link
 */
export function linkList(items, link) {
  if (items.length === 0) return none();
  const more = items.length - LINKS_MAX;
  return h(
    'div.inline-list',
    {},
    items.slice(0, LINKS_MAX).map(link),
    more > 0 && h('span.muted', {}, `and ${number(more)} more`),
  );
}

/** @param {string} id */
export function nodeLink(id) {
  if (id === '') return none();
  if (!store.nodes.has(id)) return h('span.muted.nowrap', { title: id }, nodeLabel(id));
  return h('a.nowrap', { href: url('nodes', id) }, hostname(id));
}

/** @param {string} image */
export function imageName(image) {
  return h('code.plain', { title: image }, shortImage(image));
}

/** @param {string[] | Record<string, string>} items Texts, or labels. */
export function tags(items) {
  const texts = Array.isArray(items) ? items : pairs(items);
  return texts.length === 0
    ? none()
    : h(
        'div.tags',
        {},
        texts.map((text) => h('code', { title: text }, text)),
      );
}

/** @param {([string, Child] | false)[]} rows */
export function facts(rows) {
  return h(
    'dl.facts',
    {},
    rows.map((row) => row && h('div', { key: row[0] }, h('dt', {}, row[0]), h('dd', {}, row[1]))),
  );
}

/**
 * A text filter, kept in the URL parameter `q`.
 * @param {string} label
 */
export function filterInput(label) {
  const oninput = (/** @type {Event} */ event) => setParameter('q', inputValue(event));
  return h(
    'div.search',
    {},
    icon('search'),
    h('input', { type: 'search', placeholder: label, 'aria-label': label, value: parameter('q'), oninput }),
  );
}

/**
 * A filter with fixed choices, kept in a URL parameter.
 * @param {string} name
 * @param {string} label
 * @param {string} all The label of the empty choice.
 * @param {string[]} choices
 */
export function filterSelect(name, label, all, choices) {
  const value = parameter(name);
  const onchange = (/** @type {Event} */ event) => setParameter(name, inputValue(event));
  const offered = value === '' || choices.includes(value) ? choices : [value, ...choices];
  return h(
    'select',
    { 'aria-label': label, value, onchange },
    h('option', { value: '' }, all),
    offered.map((choice) => h('option', { key: choice, value: choice }, choice)),
  );
}
