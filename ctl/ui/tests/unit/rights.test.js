// Tests what each role is offered.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { hasRole, mayAct, maySee } from '../../page/rights.js';
import { store } from '../../page/store.js';

function signIn(Roles, { Name = 'ada', readOnly = false } = {}) {
  Object.assign(store, { user: { Name, Rights: { Roles } }, session: { readOnly } });
}

it("the higher of a stack's role and the swarm's role applies", () => {
  signIn({ '*': 'operator', shop: 'deployer', blog: 'viewer' });
  const stacks = (role) => ['shop', 'blog', 'constructor', ''].filter((stack) => mayAct(role, stack));
  assert.equal(stacks('operator').length, 4);
  assert.deepEqual(stacks('deployer'), ['shop']);
  assert.deepEqual(stacks('admin'), []);
});

it('a read-only dashboard keeps the right to read logs', () => {
  signIn({ '*': 'admin' }, { readOnly: true });
  assert.ok(hasRole('operator') && !mayAct('operator'));
});

it('users and the audit log need an administrator, and a daemon that has them', () => {
  const sections = (...user) => {
    signIn(...user);
    return ['users', 'audit'].filter(maySee);
  };
  assert.deepEqual(sections({ '*': 'admin' }), ['users', 'audit']);
  assert.deepEqual(sections({ shop: 'admin' }), ['users']);
  assert.deepEqual(sections({ '*': 'deployer' }), []);
  assert.deepEqual(sections({ '*': 'admin' }, { Name: '' }), []);
});
