// The settings tab of a service.

/** @import {Child} from '../dom.js' */
/** @import {Resource} from '../resource.js' */
/** @import {Service, Settings} from '../types.js' */

import { card, dateAndAge, facts, none, tags } from '../components/elements.js';
import { whenLoaded } from '../components/states.js';
import { isJob } from '../status.js';
import { h } from '../dom.js';
import { bytes, count } from '../format.js';
import { networks, secretsOrConfigs } from '../queries.js';
import { load } from '../resource.js';
import { commandLine, healthCheck, restartPolicy, updatePolicy } from '../settings.js';
import { shortId } from '../store.js';
import { ports } from './services.js';

/** @param {Service} service */
export function settingsTab(service) {
  /** @type {Resource<Settings>} */
  const settings = load(`/services/${service.id}/settings`, { revision: service.version, rest: 500 });
  return card(
    'Settings',
    whenLoaded(settings, (data) => settingsList(service, data)),
  );
}

/**
 * @param {Service} service
 * @param {Settings} settings
 */
function settingsList(service, { entrypoint, command, healthCheck: check, restart, update, rollback }) {
  /** @type {(ids: string[], all: () => Resource<{id: string, name: string}[]>) => Child} */
  const names = (ids, all) => tags(ids.map((id) => all().data?.find((it) => it.id === id)?.name ?? shortId(id)));
  /** @param {{cpus: number, memory: number}} resources */
  const amounts = ({ cpus, memory }) =>
    [cpus > 0 && count(cpus, 'CPU'), memory > 0 && bytes(memory)].filter(Boolean).join(', ') || none();
  const code = (/** @type {string} */ text) => h('code.plain', {}, text);
  const health = healthCheck(check);
  // A job's task is never restarted after it has succeeded.
  if (restart?.Condition === 'any' && isJob(service)) restart = { ...restart, Condition: 'on-failure' };
  return facts([
    ['ID', code(service.id)],
    ['Image', code(service.image)],
    entrypoint.length > 0 && ['Entrypoint', code(commandLine(entrypoint))],
    ['Command', command.length > 0 ? code(commandLine(command)) : entrypoint.length > 0 ? none() : "The image's"],
    ['Health check', [health.command && h('div', {}, code(health.command)), health.details]],
    ['Mode', service.mode],
    restart !== null && ['Restart policy', restartPolicy(restart)],
    update !== null && ['Update policy', updatePolicy(update)],
    rollback !== null && ['Rollback policy', updatePolicy(rollback)],
    ['Published ports', tags(ports(service))],
    ['Constraints', tags(service.constraints)],
    ['Reservations', amounts(service.reservations)],
    ['Limits', amounts(service.limits)],
    ['Networks', names(service.networks, networks)],
    ['Mounts', tags(service.mounts.map(({ type, source, target }) => `${source || type} → ${target}`))],
    ['Secrets', names(service.secrets, () => secretsOrConfigs('secret'))],
    ['Configs', names(service.configs, () => secretsOrConfigs('config'))],
    ['Labels', tags(service.labels)],
    ['Changed', dateAndAge(service.updatedAt)],
  ]);
}
