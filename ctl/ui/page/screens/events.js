// The swarm's recent events, newest first, with filters.

/** @import {Screen} from '../components/shell.js' */
/** @import {SwarmEvent} from '../types.js' */

import { dateTime, filterInput, filterSelect, nodeLink, serviceLink, statusText } from '../components/elements.js';
import { empty } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { h } from '../dom.js';
import { matches, shortImage, shortName } from '../format.js';
import { redrawNow } from '../redraw.js';
import { keep } from '../resource.js';
import { parameter, url } from '../router.js';
import { nodeLabel, readableTaskName, shortId, store } from '../store.js';

/** @type {Map<string, import('../status.js').Tone>} */
const TONES = new Map([
  ['running', 'good'],
  ['ready', 'good'],
  ['failed', 'bad'],
  ['rejected', 'bad'],
  ['down', 'bad'],
  ['oom', 'bad'],
]);

/** @type {import('../components/table.js').Column<SwarmEvent>[]} */
const COLUMNS = [
  { title: 'Time', cell: (event) => dateTime(event.time), style: 'muted' },
  { title: 'Type', cell: (event) => event.type, style: 'wide' },
  { title: 'Object', cell: subject },
  {
    title: 'Action',
    cell: (event) => statusText({ tone: TONES.get(actionOf(event)) ?? 'neutral', label: actionOf(event) }),
  },
  { title: 'Details', cell: (event) => details(event).join(', '), style: 'muted text' },
];

/** @returns {Screen} */
export function eventsScreen() {
  const view = keep('events', () => ({ paused: /** @type {SwarmEvent[] | null} */ (null) }));
  const events = view.paused ?? store.events;
  const [type, action, query] = [parameter('type'), parameter('action'), parameter('q')];
  const found = events
    .filter((event) => (!type || event.type === type) && (!action || actionOf(event) === action))
    .filter((event) => !query || matches(query, [event.name, event.type, actionOf(event), ...details(event)]))
    .reverse();
  const choices = (/** @type {(event: SwarmEvent) => string} */ field) => [...new Set(events.map(field))].sort();
  const onclick = () => {
    view.paused = view.paused ? null : store.events;
    redrawNow();
  };
  return {
    title: 'Events',
    controls: [
      filterSelect(
        'type',
        'Type',
        'All types',
        choices((event) => event.type),
      ),
      filterSelect('action', 'Action', 'All actions', choices(actionOf)),
      filterInput('Filter events'),
      h('button', { type: 'button', onclick }, view.paused ? 'Resume' : 'Pause'),
    ],
    content: h(
      'div.card.events',
      {},
      found.length === 0
        ? empty(events.length === 0 ? 'No recent events' : 'No event matches the filters')
        : pagedTable('events', found, (event) => event.sequence, COLUMNS),
    ),
  };
}

/**
 * Returns the new state of a task or a node, which says more than the action `update`.
 * @param {SwarmEvent} event
 */
function actionOf(event) {
  return event.attributes['state.new'] ?? event.action;
}

/** @param {SwarmEvent} event */
function subject({ type, id, name, attributes }) {
  if (type === 'node' && store.nodes.has(id)) return nodeLink(id);
  const service = store.services.get(type === 'task' ? (attributes['service.id'] ?? '') : id);
  if (type === 'service' && service) return serviceLink(service);
  if (type !== 'task') return shortName(name) || shortId(id);
  const short = readableTaskName(name.replace(`.${id}`, ''));
  return service ? h('a', { href: url('services', service.name, 'history'), title: name }, short) : short;
}

/** @param {SwarmEvent} event */
function details({ type, attributes }) {
  const keys = Object.keys(attributes).filter((key) => key.endsWith('.new') && key !== 'state.new' && type !== 'task');
  const changes = keys.map((key) => {
    const field = key.slice(0, -'.new'.length);
    const values = [attributes[`${field}.old`], attributes[key]].flatMap((value) => (value ? [shortImage(value)] : []));
    return `${field.replace(/(.)state$/, '$1 state')} ${values.join(' → ')}`;
  });
  const { 'node.id': node, 'shoal.author': author, 'shoal.reason': reason, error, exitCode } = attributes;
  return [
    ...changes,
    type === 'task' && node && `on ${nodeLabel(node)}`,
    exitCode && `exit code ${exitCode}`,
    error,
    reason,
    author && `by ${author}`,
  ].flatMap((text) => text || []);
}
