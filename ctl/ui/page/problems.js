// Reads the managers' list of problems, and finds those of one subject.

/** @import {Resource} from './resource.js' */
/** @import {Status, Tone} from './status.js' */
/** @import {Problem, Service, Subject} from './types.js' */

import { seconds } from './format.js';
import { load } from './resource.js';
import { store } from './store.js';

/** @type {Record<Problem['Severity'], Tone>} */
const TONES = { critical: 'bad', warning: 'warning', info: 'busy' };

/** @typedef {'node' | 'service' | 'stack' | 'route'} Owner The kinds of object that have a screen. */

/** @type {WeakMap<Problem[], Map<string, Problem[]>>} A list of services looks up each of them in every draw. */
const indexes = new WeakMap();

/**
 * Returns the current problems, the worst first.
 * @returns {Resource<{Problems: Problem[]}>}
 */
export function currentProblems() {
  return load('/problems', { revision: store.revision, every: 2000, rest: 1000 });
}

/**
 * Also returns the releases and the problems that have ended.
 * @param {number} since
 * @param {string} name Identifies the request, while `since` advances.
 * @returns {Resource<{Problems: Problem[]}>}
 */
export function problemsSince(since, name) {
  const current = currentProblems().data?.Problems ?? [];
  const revision = current.map((problem) => problem.ID + problem.State).join();
  const path = `/problems?since=${seconds(since)}`;
  return load(`problems ${name}`, { path, revision, every: 10_000, rest: 1000 });
}

/**
 * Returns the problems of a subject and its parts, and those that affect them.
 * @param {Owner} kind
 * @param {string} name The ID of a node, or the URL or host of a route.
 */
export function problemsOf(kind, name, problems = currentProblems().data?.Problems ?? []) {
  let index = indexes.get(problems);
  if (!index) {
    indexes.set(problems, (index = new Map()));
    for (const problem of problems) {
      for (const key of new Set([problem.Subject, ...(problem.Affected ?? [])].flatMap(owners))) {
        if (!index.has(key)) index.set(key, []);
        index.get(key)?.push(problem);
      }
    }
  }
  return index.get(`${kind} ${name}`) ?? [];
}

/** @param {Subject} subject */
function owners({ Kind, ID, Name, Service, Stack }) {
  const keys = [`${Kind} ${Kind === 'node' ? ID : Name}`];
  if (Kind === 'container') keys.push(`node ${ID.split('/')[0]}`);
  if (Service) keys.push(`service ${Service}`);
  if (Stack) keys.push(`stack ${Stack}`);
  return keys;
}

/**
 * @param {Problem} problem
 * @returns {Status}
 */
export function problemStatus(problem) {
  if (problem.State === 'recovering') return { tone: 'warning', label: 'recovering' };
  return { tone: TONES[problem.Severity], label: ruleName(problem) };
}

/**
 * Returns whether the entry describes a moment instead of a condition.
 * @param {Problem} problem
 */
export function isEvent({ Rule }) {
  return ['release', 'failover', 'node_address_changed', 'domain_address_changed'].includes(Rule);
}

/**
 * Returns what belongs in a service's history: its own entries, and the releases of its whole stack.
 * @param {Service} service
 * @param {Problem[]} problems
 */
export function historyOf({ name, stack }, problems) {
  const ofStack = problemsOf('stack', stack, problems).filter(({ Subject }) => Subject.Kind === 'stack');
  return [...new Set([...problemsOf('service', name, problems), ...ofStack])];
}

/** @param {Problem} problem */
export function ruleName({ Rule }) {
  return Rule === 'unknown' ? 'problem' : Rule.replaceAll('_', ' ').replace('cpu', 'CPU');
}

/**
 * Groups the nodes, and the services, whose problems differ only in their subject. Each has a screen with the details.
 * @param {Problem[]} problems
 */
export function condense(problems) {
  const groups = Map.groupBy(problems, (problem) => {
    const { Rule, Severity, State, Subject, Cause, SilencedUntil } = problem;
    if (Subject.Kind !== 'node' && Subject.Kind !== 'service') return problem;
    return JSON.stringify([Rule, Severity, State === 'recovering', Cause, SilencedUntil]);
  });
  return [...groups.values()];
}
