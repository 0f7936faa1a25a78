// The users with their roles, and the commands that change them.

/** @import {Screen} from '../components/shell.js' */
/** @import {Column} from '../components/table.js' */
/** @import {User} from '../types.js' */

import { card, dateTime, facts, filterInput, none, tags } from '../components/elements.js';
import { empty, whenLoaded } from '../components/states.js';
import { pagedTable } from '../components/table.js';
import { h } from '../dom.js';
import { matches } from '../format.js';
import { load } from '../resource.js';
import { describeRights } from '../rights.js';
import { parameter } from '../router.js';

/** @type {Column<User>[]} */
const COLUMNS = [
  { title: 'Name', cell: (user) => user.Name },
  { title: 'Rights', cell: (user) => tags(describeRights(user)) },
  { title: 'Signs in with', cell: (user) => user.OIDC?.Issuer ?? 'certificate', style: 'wide' },
  { title: 'Expires', cell: (user) => (user.Expires ? dateTime(Date.parse(user.Expires)) : none()), style: 'muted' },
];

const COMMANDS = [
  ['Add a user', 'shoal user create NAME --role ROLE --stack STACK --output FILE'],
  ['Grant a role', 'shoal user grant NAME --role ROLE --stack STACK'],
  ['Revoke a role', 'shoal user revoke NAME --stack STACK'],
  ['Renew a certificate', 'shoal user renew NAME --output FILE'],
  ['Remove a user', 'shoal user rm NAME'],
];

/** @returns {Screen} */
export function usersScreen() {
  return {
    title: 'Users',
    controls: filterInput('Filter users'),
    content: [
      h('div.card', {}, whenLoaded(load('/users', { every: 5000 }), userTable)),
      card('Manage users', facts(COMMANDS.map(([label, command]) => [label, h('code', {}, command)]))),
    ],
  };
}

/** @param {User[]} users */
function userTable(users) {
  const found = users.filter((user) => matches(parameter('q'), [user.Name, ...describeRights(user)]));
  if (found.length === 0) return empty(users.length === 0 ? 'No users' : 'No user matches the filter');
  return pagedTable('users', found, (user) => user.Name, COLUMNS);
}
