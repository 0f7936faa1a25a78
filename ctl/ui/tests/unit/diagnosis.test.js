// Tests the status and the problems of nodes and services, and how problems are grouped.

import assert from 'node:assert/strict';
import { it } from 'node:test';

import { advice } from '../../src/advice.js';
import {
  diagnoseNode,
  diagnoseService,
  groupProblems,
  isCanary,
  leftBehind,
  nodeStatus,
  rolloutTone,
  staleCopy,
} from '../../src/diagnosis.js';
import { NOW, node, service, task } from './objects.js';

const diagnose = (service, fields) => diagnoseService(service, { tasks: [], failures: [], now: NOW, ...fields });
const titles = (problems) => groupProblems(problems).map((problem) => problem.title);
const failures = (...ages) => ages.map((age) => ({ time: NOW - age, attributes: { error: 'exit; code 1' } }));
const cron = service('report', { mode: 'replicated-job', running: 0, desired: 0, nextRun: NOW + 1000 });

it('a cron job is a problem if its last run failed, however long ago', () => {
  const tasks = [1, 2, 3].map((run) => task('failed', { run, since: NOW - 86_400_000, error: 'exit (1)' }));
  const { status, problem } = diagnose(cron, { tasks });
  assert.deepEqual(status, { tone: 'bad', label: 'failed' });
  assert.equal(problem.title, 'The last 3 runs of report failed');
  assert.match(problem.cause, /^A task failed at 2030-01-\d\d .*"exit \(1\)"/);
});

it('a job that succeeded after retries is healthy at once', () => {
  const tasks = ['failed', 'failed', 'complete'].map((state) => task(state, { run: 1 }));
  assert.deepEqual(diagnose(cron, { tasks, failures: failures(2000, 1000) }), {
    status: { tone: 'neutral', label: 'scheduled' },
  });
});

it('a service is failing between its crashes, also during an update', () => {
  const web = service('web', { update: { state: 'updating' } });
  const { status, problem } = diagnose(web, { failures: failures(50_000, 1000) });
  assert.deepEqual(status, { tone: 'bad', label: 'failing' });
  assert.deepEqual(advice(problem.cause, '').causes, [
    '2 tasks failed in the last minute.',
    'The last error was "exit; code 1".',
  ]);
  assert.equal(diagnose(web, { failures: failures(70_000, 1000) }).status.label, 'updating');
});

it('missing tasks are a problem after a grace period, or at once if no node fits', () => {
  const db = service('db', { running: 0 });
  assert.equal(diagnose(db, { shortSince: NOW - 1000 }).problem, undefined);
  assert.equal(diagnose(db, { shortSince: NOW - 11_000 }).status.label, 'not running');
  const tasks = [task('pending', { error: 'no suitable node' })];
  assert.equal(diagnose(db, { shortSince: NOW, tasks }).problem.cause, 'no suitable node');
});

it('a paused update is worse if no task runs', () => {
  const update = { state: 'paused', message: 'update paused' };
  assert.equal(diagnose(service('web', { update })).status.tone, 'warning');
  assert.equal(diagnose(service('web', { update, running: 0 })).status.tone, 'bad');
});

it('a finished update is shown only while it is recent and the service is healthy', () => {
  const tone = (state, running, age = 0) => {
    const db = service('db', { running, update: { state, startedAt: NOW - age } });
    return rolloutTone(db, diagnose(db, { shortSince: running ? undefined : 0 }).status, NOW);
  };
  assert.equal(tone('completed', 1), 'good');
  assert.equal(tone('completed', 0), null);
  assert.equal(tone('completed', 1, 3_600_000), null);
  assert.equal(tone('rollback_completed', 1), 'neutral');
  assert.equal(tone('updating', 1), 'busy');
});

it("a ready node's message is a fault, unless the node is draining", () => {
  const skewed = node('host1', { message: "this host's clock is 9 seconds ahead" });
  assert.equal(nodeStatus(skewed).tone, 'warning');
  assert.deepEqual(titles(diagnoseNode(skewed, [])), ['host1 reports a fault']);
  assert.deepEqual(diagnoseNode(node('host1', { availability: 'drain', message: 'drained' }), []), []);
});

it('the advice to remove a node is destructive, and names the volumes that it abandons', () => {
  const records = [{ NodeID: 'id-host4', Name: 'data', User: 'db.1' }];
  const [{ cause, fix }] = diagnoseNode(node('host4', { state: 'down' }), records);
  const { fixes, destructive } = advice(cause, fix);
  assert.match(fixes.join(), /^Check that shoald runs on host4 .* managers\.$/);
  assert.match(destructive.join(), /shoal node rm.*data of db\.1/);
});

it('standby copies and backups are named before any advice that gives up data', () => {
  const point = { Time: '2030-01-31T11:00:00Z' };
  const slots = [
    { Subject: 'db.1', Service: 'db', Node: 'host4', Standby: point, StandbyNode: 'host2', Backup: point },
    { Subject: 'files.1', Service: 'files', Node: 'host4', Standby: null, Backup: point },
    { Subject: 'new.1', Service: 'new', Node: 'host4', Standby: null, Backup: null },
    { Subject: 'other.1', Service: 'other', Node: 'host1', Standby: null, Backup: point },
    { Subject: 'swarm', Service: '', Node: 'host4', Standby: null, Backup: point },
  ];
  const commands = ({ cause, fix }) =>
    advice(cause, fix).fixes.flatMap((line) => line.match(/(?<=run shoal ).*(?=\.$)/) ?? []);
  const [down] = diagnoseNode(node('host4', { state: 'down' }), [], slots);
  assert.deepEqual(commands(down), ['service failover db.1', 'backup restore files.1']);
  const record = { Name: 'data', User: 'files.1', Problem: 'to give it up: shoal volume forget data' };
  assert.deepEqual(commands(leftBehind(record, slots)), ['backup restore files.1']);
  assert.deepEqual(commands(staleCopy({ ...slots[0], DataMissing: true, Problems: [] })), ['service failover db.1']);
});

it('a full disk is a problem of its own, and waiting for I/O is not one of space', () => {
  const full = node('host1', { shortOf: ['disk-space'] });
  assert.deepEqual(nodeStatus(full), { tone: 'bad', label: 'disk full' });
  assert.deepEqual(titles(diagnoseNode(full, [])), ['host1 has a full disk']);
  const [slow] = diagnoseNode(node('host1', { shortOf: ['disk'] }), []);
  assert.doesNotMatch(slow.fix, /space|prune/);
});

it('groups nodes with the same problem, and puts the worst problem first', () => {
  const busy = ['host1', 'host2', 'host3'].map((name) => node(name, { shortOf: ['processors'] }));
  const nodes = [...busy, node('host4', { shortOf: ['disk'] }), node('host5', { state: 'down' })];
  const problems = nodes.flatMap((node) => diagnoseNode(node, []));
  assert.deepEqual(titles(problems), ['host5 is down', '3 nodes are short of CPU', 'host4 is short of disk I/O']);
  assert.deepEqual(groupProblems(problems)[1].subjects, busy);
});

it('groups services only if the scheduler gives the same reason', () => {
  const problems = Object.entries({ a: 'no memory', b: 'no memory', c: 'no label', d: '', e: '' }).map(
    ([name, error]) =>
      diagnose(service(name, { running: 0 }), { shortSince: 0, tasks: [task('pending', { error })] }).problem,
  );
  const alone = ['c', 'd', 'e'].map((name) => `${name} has 0 of 1 task running`);
  assert.deepEqual(titles(problems), ['2 services are not running', ...alone]);
});

it('a stale copy names its slot, or the swarm, and every cause', () => {
  const slot = { Subject: 'db.1', Service: 'db', Problems: ['the backup failed', 'the standby is late'] };
  const { title, cause } = staleCopy(slot);
  assert.equal(title, 'The data of db.1 is at risk');
  assert.equal(cause, 'the backup failed; the standby is late');
  assert.equal(staleCopy({ ...slot, Service: '' }).title, 'The data of the swarm is at risk');
});

it('a sleeping service is no problem, unless it fails to wake', () => {
  const wiki = (Asleep) => service('wiki', { running: 0, desired: Asleep ? 0 : 1, autoscale: { Asleep } });
  const observed = { failures: failures(2000, 1000) };
  assert.deepEqual(diagnose(wiki(true), observed), { status: { tone: 'neutral', label: 'asleep' } });
  assert.equal(diagnose(wiki(false), observed).status.label, 'failing');
});

it('a canary is no problem, and only the live tasks of its slots are marked', () => {
  const web = service('web', { running: 2, update: { state: 'updating' }, canary: { Slots: [2] } });
  assert.deepEqual(diagnose(web), { status: { tone: 'busy', label: 'canary' } });
  assert.ok(isCanary(task('running', { slot: 2 }), web));
  assert.ok(!isCanary(task('running', { slot: 1 }), web));
  assert.ok(!isCanary(task('shutdown', { slot: 2 }), web));
});
