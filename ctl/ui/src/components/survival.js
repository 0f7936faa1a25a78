// Shows which hosts the swarm can lose, from the analysis behind `shoal survive`.

/** @import {Status} from '../health.js' */
/** @import {Domain, Survival, SwarmNode} from '../types.js' */

import { h } from '../dom.js';
import { count, sentence } from '../format.js';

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
  if (consequences(domain).length > 0) return { tone: 'warning', label: 'Cannot be lost' };
  return domain.Survives && domain.Whole ? { tone: 'good', label: 'Can be lost' } : { tone: 'neutral', label: 'Not analysed' };
}

/** @param {Domain} domain */
function consequences(domain) {
  return [
    ...(domain.LosesQuorum ? ['The managers would lose their quorum. Keep three or five managers reachable.'] : []),
    ...(domain.Losses ?? []).map(({ Name, Before, After, Reason, Remedy }) =>
      `${Name} would keep ${After} of ${count(Before, 'task')}: ${Reason}. ${sentence(Remedy ?? '')}`),
    ...(domain.LeftOut ? [`${count(domain.LeftOut, 'more service')} would lose tasks.`] : []),
    ...(domain.Volumes ?? []).map((volume) => `It has the only copy of the volume ${volume}.`),
    ...(domain.Images ?? []).map((image) => `It has the only copy of the image ${image}.`),
  ];
}

/** @param {Domain} domain */
export function consequenceList(domain) {
  const texts = consequences(domain);
  if (texts.length > 0) return h('ul.consequences', {}, texts.map((text) => h('li', {}, text)));
  return domain.Whole ? 'Its tasks would start on other nodes, and no data would be lost.' : 'The analysis ran out of time.';
}
