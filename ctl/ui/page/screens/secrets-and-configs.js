// The lists of secrets and of configs, and the services that use them. The server never sends their data.

/** @import {Screen} from '../components/shell.js' */
/** @import {SecretOrConfig} from '../types.js' */

import { filterInput, relativeTime, serviceLinks, tags } from '../components/elements.js';
import { empty, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { h } from '../dom.js';
import { compareText, matches, pairs } from '../format.js';
import { secretsOrConfigs } from '../queries.js';
import { parameter } from '../router.js';
import { allServices } from '../store.js';

/**
 * @param {'secret' | 'config'} kind
 * @returns {Screen}
 */
export function secretsOrConfigsScreen(kind) {
  const noun = kind === 'secret' ? 'Secret' : 'Config';
  const users = (/** @type {SecretOrConfig} */ object) =>
    allServices().filter((service) => service[`${kind}s`].includes(object.id));
  const list = (/** @type {SecretOrConfig[]} */ all) => {
    if (all.length === 0) return empty(`No ${kind}s yet`, `shoal ${kind} create NAME FILE`);
    const found = all
      .filter((object) => matches(parameter('q'), [object.name, ...pairs(object.labels)]))
      .sort((a, b) => compareText(a.name, b.name));
    return found.length === 0
      ? empty(`No ${kind} matches the filter`)
      : pagedTable(`${kind}s`, found, (object) => object.id, [
          { title: noun, cell: (object) => h('strong', {}, object.name) },
          { title: 'Used by', cell: (object) => serviceLinks(users(object)) },
          { title: 'Labels', cell: (object) => tags(object.labels), style: 'wide' },
          { title: 'Created', cell: (object) => relativeTime(object.createdAt), style: 'muted' },
        ]);
  };
  return {
    title: `${noun}s`,
    controls: filterInput(`Filter ${kind}s`),
    content: [
      h('div.card', {}, whenLoaded(secretsOrConfigs(kind), list)),
      h('p.muted', {}, `The dashboard never shows the value of a ${kind}.`),
    ],
  };
}
