// The list of cluster volumes and of each node's volumes, what uses them, and their backups.

/** @import {Screen} from '../components/shell.js' */
/** @import {Child} from '../dom.js' */
/** @import {Resource} from '../resource.js' */
/** @import {ClusterVolume, NodeVolumes, VolumeRecord} from '../types.js' */

import { backupsCard } from '../components/backups.js';
import { card, filterInput, nodeLink, none, serviceLinks, statusText, tags } from '../components/elements.js';
import { empty, failure, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { h } from '../dom.js';
import { compareText, count, matches, shortName } from '../format.js';
import { lastEvent, backupStatuses } from '../queries.js';
import { load } from '../resource.js';
import { parameter, url } from '../router.js';
import { allServices } from '../store.js';

/** @returns {Screen} */
export function volumesScreen() {
  // Other nodes' volumes produce no events here, so they are polled.
  const local = load('/volumes', { revision: lastEvent('volume'), every: 5000 });
  /** @type {Resource<ClusterVolume[]>} */
  const cluster = load('/cluster-volumes', { revision: lastEvent('volume'), every: 30_000 });
  return {
    title: 'Volumes',
    controls: filterInput('Filter volumes'),
    content: [
      failure(cluster.error),
      clusterVolumes(cluster.data ?? []),
      card(
        'Volumes on nodes',
        whenLoaded(local, (response) => nodeVolumes(response.Nodes ?? [])),
      ),
      failure(backupStatuses().error),
      backupsCard((backupStatuses().data ?? []).filter((slot) => matches(parameter('q'), [slot.Subject]))),
    ],
  };
}

/**
 * @param {string} type
 * @param {string[]} sources
 */
function mountedBy(type, sources) {
  return allServices().filter((service) =>
    service.mounts.some((mount) => mount.type === type && sources.includes(mount.source)),
  );
}

/** @param {ClusterVolume[]} volumes */
function clusterVolumes(volumes) {
  const found = volumes.filter((volume) => matches(parameter('q'), [volume.name, volume.driver, volume.group]));
  return (
    found.length > 0 &&
    card(
      'Cluster volumes',
      pagedTable('cluster volumes', found, (volume) => volume.name, [
        { title: 'Volume', cell: (volume) => h('strong', {}, volume.name) },
        { title: 'Driver', cell: (volume) => volume.driver, style: 'wide' },
        { title: 'Availability', cell: (volume) => volume.availability },
        {
          title: 'Used by',
          cell: (volume) => serviceLinks(mountedBy('cluster', [volume.name, `group:${volume.group}`])),
        },
      ]),
    )
  );
}

/**
 * @param {NodeVolumes[]} nodes
 * @returns {Child}
 */
function nodeVolumes(nodes) {
  const query = parameter('q');
  const found = nodes
    .flatMap((node) => (node.Volumes ?? []).map((volume) => ({ ...volume, node })))
    .filter((volume) => matches(query, [volume.Name, volume.Driver, volume.node.Hostname]))
    .sort((a, b) => compareText(a.Name, b.Name) || compareText(a.node.Hostname, b.node.Hostname));
  const [silent, ...others] = nodes.filter((node) => node.Error);
  const alsoSilent = others.length > 0 ? ` and ${count(others.length, 'other node')}` : '';
  const nothing = query ? empty('No volume matches the filter') : empty('No volumes yet', 'shoal volume create NAME');
  return [
    silent && h('p.notice.warning', {}, `The list is incomplete for ${silent.Hostname}${alsoSilent}: ${silent.Error}`),
    found.length === 0
      ? nothing
      : pagedTable('volumes', found, (volume) => `${volume.node.NodeID} ${volume.Name}`, [
          { title: 'Volume', cell: (volume) => h('strong', { title: volume.Name }, shortName(volume.Name)) },
          {
            title: 'Node',
            cell: ({ node, Records }) =>
              Records?.[0]?.NodeRemoved ? `${node.Hostname} (removed)` : nodeLink(node.NodeID),
          },
          { title: 'Driver', cell: (volume) => volume.Driver, style: 'wide' },
          { title: 'Used by', cell: (volume) => users(volume.Name, volume.Records ?? []) },
          { title: 'Copy', cell: (volume) => copyStatus(volume.Records ?? []) },
          { title: 'Lost with its node', cell: (volume) => atRisk(volume.Records ?? []) },
          { title: 'Containers', cell: (volume) => tags(volume.Containers ?? []), style: 'wide' },
        ]),
  ];
}

/**
 * Names the tasks that have used a copy. Without any, names the services that mount a volume of this name.
 * @param {string} name
 * @param {VolumeRecord[]} records
 * @returns {Child}
 */
function users(name, records) {
  const used = records.filter((record) => record.User);
  if (used.length === 0) return serviceLinks(mountedBy('volume', [name]));
  const exists = (/** @type {string} */ service) => allServices().some((other) => other.name === service);
  return h(
    'div.inline-list',
    {},
    used.map(({ User, Service }) =>
      exists(Service) ? h('a', { href: url('services', Service) }, User) : h('span', {}, User),
    ),
  );
}

/**
 * @param {VolumeRecord[]} records
 * @returns {Child}
 */
function copyStatus(records) {
  if (records.some((record) => record.Problem)) return statusText({ tone: 'bad', label: 'left behind' });
  if (records.some((record) => record.Current)) return statusText({ tone: 'good', label: 'current' });
  return records.some((record) => record.User) ? statusText({ tone: 'neutral', label: 'not current' }) : none();
}

/**
 * @param {VolumeRecord[]} records
 * @returns {Child}
 */
function atRisk(records) {
  const record = records.find((record) => record.AtRisk);
  return record?.AtRisk ? statusText({ tone: record.SafeUntil ? 'good' : 'warning', label: record.AtRisk }) : none();
}
