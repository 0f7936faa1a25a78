// Runs Shoal's programs for the browser tests, and ends them when Node.js exits. SHOAL_BIN_DIR names their directory;
// the default is target/debug.

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { accessSync, constants } from 'node:fs';
import { delimiter, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

/** Far longer than any step takes, even on a busy machine. In milliseconds. */
export const DEADLINE = 60_000;

export const root = fileURLToPath(new URL('../../..', import.meta.url));
export const binaries = resolve(root, process.env.SHOAL_BIN_DIR ?? 'target/debug');

/** The functions that stop the commands that `start` has started. */
const started = [];
process.on('exit', stopAll);
// The default action of these signals would skip the 'exit' handlers.
for (const signal of ['SIGHUP', 'SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));

/** Returns the path of the first of these programs that is on the PATH. */
export function findProgram(...names) {
  const paths = names.flatMap((name) => process.env.PATH.split(delimiter).map((directory) => join(directory, name)));
  const found = paths.find((path) => {
    try {
      accessSync(path, constants.X_OK);
      return true;
    } catch {
      return false;
    }
  });
  if (!found) throw new Error(`${names[0]} is not on the PATH; run tests/scripts/install-packages.sh`);
  return found;
}

/** Runs a command to its end and returns its output. Throws if it fails. */
export async function run([program, ...args], env, input = '') {
  const running = promisify(execFile)(program, args, { env, timeout: 2 * DEADLINE, maxBuffer: 64 << 20 });
  running.child.stdin.end(input || undefined);
  return (await running).stdout.trim();
}

/**
 * Starts a command and waits until it prints a line that matches `pattern`. Returns the match, the growing list of
 * lines, the process, a promise of its exit code, and a function that interrupts it and returns that promise.
 */
export async function start([program, ...args], env, pattern) {
  const child = spawn(program, args, { env, stdio: ['pipe', 'pipe', 'inherit'] });
  const exited = once(child, 'exit').then(([code]) => code);
  const stop = () => {
    child.kill('SIGINT');
    return exited;
  };
  started.push(stop);
  const lines = [];
  const match = await new Promise((resolve, reject) => {
    createInterface(child.stdout).on('line', (line) => {
      lines.push(line);
      if (pattern.test(line)) resolve(line.match(pattern)[0]);
    });
    const fail = (reason) =>
      reject(new Error(`${program} ${reason} without printing ${pattern}:\n${lines.join('\n')}`));
    exited.then((code) => fail(`exited with ${code}`), reject);
    setTimeout(3 * DEADLINE, 'timed out', { ref: false }).then(fail);
  });
  return { match, lines, child, exited, stop };
}

/** Interrupts every command that is still running, and waits for them. */
export function stopAll() {
  return Promise.all(started.map((stop) => stop()));
}

/** Polls `check` until it returns a truthy value, and returns that. An exception counts as "not yet". */
export async function waitFor(what, check, deadline = DEADLINE) {
  const end = Date.now() + deadline;
  for (let cause; ; await setTimeout(100)) {
    try {
      const value = await check();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > end) throw new Error(`timed out waiting for ${what}`, { cause });
  }
}
