// Shows which hosts the swarm can lose, from the analysis behind `shoal survive`.

/** @import {Child} from '../dom.js' */
/** @import {Status} from '../status.js' */
/** @import {Domain, Survival, SwarmNode} from '../types.js' */

import { h } from '../dom.js';
import { count } from '../format.js';
import { causeAndFix } from './problems.js';

const VOLUME_FIX = 'Back it up, or use shared storage. Before planned work, move it with shoal service move.';

/**
 * @param {Survival | undefined} survival
 * @param {SwarmNode} node
 */
export function domainOf(survival, node) {
  return survival?.Domains?.find((domain) => domain.Hosts.some((host) => host.NodeID === node.id));
}

/**
 * @param {Domain} domain
 * @returns {Status}
 */
export function survivalStatus(domain) {
  if (domain.Survives) return { tone: 'good', label: 'Can be lost' };
  // An analysis that ran out of time before it found a loss has no verdict.
  return domain.Whole || consequences(domain).length > 0
    ? { tone: 'warning', label: 'Cannot be lost' }
    : { tone: 'neutral', label: 'Not analysed' };
}

/**
 * @param {Domain} domain
 * @returns {Child[]}
 */
function consequences(domain) {
  return [
    ...(domain.LosesQuorum ? ['The managers would lose their quorum. Keep three or five managers reachable.'] : []),
    ...(domain.Losses ?? []).map(({ Name, Before, After, Reason, Remedy }) => [
      `${Name} would keep ${After} of ${count(Before, 'task')}.`,
      causeAndFix(Reason, Remedy),
    ]),
    ...(domain.LeftOut ? [`${count(domain.LeftOut, 'more service')} would lose tasks.`] : []),
    ...(domain.Volumes?.length
      ? [[`It has the only copy of the data in these volumes: ${domain.Volumes.join(', ')}. `, VOLUME_FIX]]
      : []),
    ...(domain.Images ?? []).map((image) => `It has the only copy of the image ${image}.`),
  ];
}

/** @param {Domain} domain */
export function consequenceList(domain) {
  const items = [...consequences(domain), ...(domain.Recoverable ?? []).map((volume) => `The volume ${volume}.`)];
  if (items.length > 0)
    return h(
      'ul.consequences',
      {},
      items.map((item) => h('li', {}, item)),
    );
  return h(
    'p.muted',
    {},
    domain.Whole ? 'No service would lose tasks or volumes for good.' : 'The analysis ran out of time.',
  );
}
