// A shell in a task. Its dialog is separate from the screen, so that it stays open while the tab is hidden.

/** @import {Task, TerminalLine} from '../types.js' */

import { errorText, follow, post } from '../api.js';
import { connection } from '../connection.js';
import { h, mount } from '../dom.js';
import { createEmulator } from '../emulator.js';
import { sentence } from '../format.js';
import { inputQueue } from '../input-queue.js';
import { hostname, taskName } from '../store.js';

/** @param {Task} task */
export function terminalButton(task) {
  const props = { type: 'button', disabled: connection.state !== 'live', onclick: () => open(task) };
  return task.state === 'running' && h('button', props, 'Terminal');
}

/** @param {Task} task */
async function open(task) {
  const title = `${taskName(task)} on ${hostname(task.node)}`;
  const closed = new AbortController();
  const dialog = Object.assign(document.createElement('dialog'), { className: 'terminal-dialog', ariaLabel: title });
  dialog.onclose = () => {
    closed.abort();
    dialog.remove();
  };
  const draw = mount(dialog);
  const show = (/** @type {string} */ status) =>
    draw([
      h(
        'div.card-title',
        {},
        h('h2', {}, title),
        h('span.muted', { role: 'status' }, status),
        h('button', { type: 'button', onclick: () => dialog.close() }, 'Close'),
      ),
      h('div.emulator'),
    ]);
  show('Connecting…');
  document.body.append(dialog);
  dialog.showModal();
  try {
    const emulator = await createEmulator(/** @type {HTMLElement} */ (dialog.lastElementChild), closed.signal);
    await runShell(task, emulator, closed.signal, () => show('Connected'));
    show('The shell has ended.');
  } catch (error) {
    show(sentence(errorText(error)));
  }
  dialog.querySelector('button')?.focus();
}

/**
 * Connects an emulator to a new shell, until that ends.
 * @param {Task} task
 * @param {any} emulator
 * @param {AbortSignal} closed
 * @param {() => void} connected
 */
async function runShell(task, emulator, closed, connected) {
  const ended = new AbortController();
  const signal = AbortSignal.any([closed, ended.signal]);
  const size = () => ({ rows: emulator.rows, columns: emulator.cols });
  const bytesOf = (/** @type {string} */ binary) => Uint8Array.from(binary, (character) => character.charCodeAt(0));
  /** @param {TerminalLine} line */
  const receive = (line) => {
    if ('output' in line) return new Promise((resolve) => emulator.write(bytesOf(atob(line.output)), resolve));
    const send = inputQueue(
      (input) => post(`/terminals/${line.id}`, input, signal),
      (error) => ended.abort(error),
    );
    emulator.onData((/** @type {string} */ text) => send({ bytes: [...new TextEncoder().encode(text)] }));
    emulator.onBinary((/** @type {string} */ binary) => send({ bytes: [...bytesOf(binary)] }));
    emulator.onResize(() => send({ size: size() }));
    emulator.focus();
    return connected();
  };
  try {
    await follow(`/tasks/${task.id}/terminal`, signal, receive, { body: size() });
  } catch (error) {
    throw ended.signal.reason ?? error;
  } finally {
    ended.abort();
  }
}
