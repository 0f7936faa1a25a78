// Decides what to offer the signed-in user. The daemon enforces the rights.

/** @import {Role, User} from './types.js' */

import { store } from './store.js';

/** Each role includes those before it. */
const ROLES = ['viewer', 'operator', 'deployer', 'admin'];

/**
 * @param {Role} least
 * @param {string} [stack] Without one, the role must be for the whole swarm.
 */
export function hasRole(least, stack = '') {
  const roles = store.user?.Rights.Roles ?? {};
  return [roles['*'], roles[stack]].some((role) => ROLES.indexOf(role) >= ROLES.indexOf(least));
}

/**
 * Like `hasRole`, but false in a read-only dashboard.
 * @param {Role} least
 * @param {string} [stack]
 */
export function mayAct(least, stack) {
  return !store.session?.readOnly && hasRole(least, stack);
}

/** @param {string} section The first segment of a screen's path. */
export function maySee(section) {
  const roles = Object.values(store.user?.Rights.Roles ?? {});
  if (section === 'logs') return roles.some((role) => role !== 'viewer');
  if (section !== 'users' && section !== 'audit') return true;
  if (!store.user?.Name) return false;
  return section === 'audit' ? hasRole('admin') : roles.includes('admin');
}

/** @param {User} user */
export function describeRights({ Rights }) {
  const roles = Object.entries(Rights.Roles).map(([stack, role]) => (stack === '*' ? role : `${role} of ${stack}`));
  return Rights.Build ? [...roles, 'build'] : roles;
}
