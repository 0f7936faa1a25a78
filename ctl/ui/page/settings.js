// Describes a service's command, health check and policies in one line each.

/** @import {HealthCheck, RestartPolicy, UpdatePolicy} from './types.js' */

import { count, number, percent } from './format.js';

/**
 * Joins arguments as a shell would read them.
 * @param {string[]} words
 */
export function commandLine(words) {
  return words.map((word) => (/^[\w%+,./:=@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(' ');
}

/**
 * Formats a duration exactly, as the CLI's flags take it: `1m30s`.
 * @param {number} nanoseconds
 */
export function exactDuration(nanoseconds) {
  if (nanoseconds > 0 && nanoseconds < 1e9) return `${nanoseconds / 1e6}ms`;
  const hours = Math.floor(nanoseconds / 3600e9);
  const minutes = Math.floor((nanoseconds % 3600e9) / 60e9);
  const seconds = (nanoseconds % 60e9) / 1e9;
  return [hours && `${hours}h`, minutes && `${minutes}m`, seconds && `${seconds}s`].filter(Boolean).join('') || '0s';
}

/**
 * Returns the command of a health check, or an empty string if it is the image's, and its other settings.
 * @param {HealthCheck | null} check
 */
export function healthCheck(check) {
  const { Test = [], Interval, Timeout, Retries, StartPeriod, StartInterval } = check ?? {};
  const [kind, ...words] = Test;
  if (kind === 'NONE') return { command: '', details: 'Disabled' };
  const details = [
    !kind && "The image's, if it has one",
    Interval && `every ${exactDuration(Interval)}`,
    Timeout && `timeout ${exactDuration(Timeout)}`,
    Retries && `unhealthy after ${count(Retries, 'failure')}`,
    StartPeriod && `start period ${exactDuration(StartPeriod)}`,
    StartInterval && `start interval ${exactDuration(StartInterval)}`,
  ];
  return { command: kind === 'CMD-SHELL' ? words.join(' ') : commandLine(words), details: list(details) };
}

/** @param {UpdatePolicy} policy */
export function updatePolicy({ Parallelism, Order, Delay, Monitor, FailureAction, MaxFailureRatio }) {
  const limit = MaxFailureRatio ? `if more than ${percent(MaxFailureRatio)} fail` : 'on failure';
  return list([
    Parallelism ? `${count(Parallelism, 'task')} at a time` : 'All tasks at once',
    Order,
    Delay && `${exactDuration(Delay)} between batches`,
    Monitor && `monitor for ${exactDuration(Monitor)}`,
    `${FailureAction} ${limit}`,
  ]);
}

/**
 * The delay is left out, because the API shows the default backoff as a fixed five seconds.
 * @param {RestartPolicy} policy
 */
export function restartPolicy({ Condition, MaxAttempts, Window }) {
  if (Condition === 'none') return 'Never';
  const when = Condition === 'on-failure' ? 'After a failure' : 'After any exit';
  if (!MaxAttempts) return when;
  const limit = MaxAttempts === 1 ? 'once' : `${number(MaxAttempts)} times`;
  return `${when}, at most ${limit}${Window ? ` in ${exactDuration(Window)}` : ''}`;
}

/** @param {(string | number | false | undefined)[]} parts Only the texts are listed. */
function list(parts) {
  return parts.filter(Boolean).join(', ');
}
