// The list of networks, and the services that use them.

/** @import {Screen} from '../components/shell.js' */
/** @import {Network} from '../types.js' */

import { filterInput, serviceLinks, tags } from '../components/elements.js';
import { empty, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { h } from '../dom.js';
import { compareText, matches } from '../format.js';
import { networks } from '../queries.js';
import { parameter } from '../router.js';
import { allServices } from '../store.js';

const OPTIONS = /** @type {const} */ (['ingress', 'attachable', 'encrypted', 'internal']);

/** @type {import('../components/table.js').Column<Network>[]} */
const COLUMNS = [
  { title: 'Network', cell: (network) => h('strong', {}, network.name) },
  { title: 'Driver', cell: (network) => network.driver },
  { title: 'Scope', cell: (network) => network.scope, style: 'wide' },
  { title: 'Subnets', cell: (network) => tags(network.subnets), style: 'wide' },
  { title: 'Options', cell: (network) => tags(OPTIONS.filter((option) => network[option])), style: 'wide' },
  { title: 'Used by', cell: (network) => serviceLinks(users(network)) },
];

/** @returns {Screen} */
export function networksScreen() {
  const list = (/** @type {Network[]} */ all) => {
    const found = all
      .filter((network) => matches(parameter('q'), [network.name, network.driver, network.scope, ...network.subnets]))
      .sort((a, b) => compareText(b.scope, a.scope) || compareText(a.name, b.name));
    return found.length === 0
      ? empty('No network matches the filter')
      : pagedTable('networks', found, (network) => network.id, COLUMNS);
  };
  return {
    title: 'Networks',
    controls: filterInput('Filter networks'),
    content: [
      h('div.card', {}, whenLoaded(networks(), list)),
      h('p.muted', {}, 'Networks with local scope are those of the manager that the dashboard is connected to.'),
    ],
  };
}

/** @param {Network} network */
function users(network) {
  return allServices().filter(
    (service) =>
      service.networks.includes(network.id) || (network.ingress && service.ports.some((port) => port.mode !== 'host')),
  );
}
