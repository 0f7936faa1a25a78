// Starts headless Chromium, and records what a page must never do.

import { chromium } from 'playwright-core';

import { DEADLINE, findProgram } from './processes.js';

export function launch() {
  return chromium.launch({
    executablePath: findProgram('chromium', 'chromium-browser', 'google-chrome'),
    args: ['--disable-gpu', '--disable-quic'],
  });
}

/**
 * Opens a page in a new profile, which has no cookies. `faults` collects its exceptions, console errors, violations
 * of the content security policy, alerts, and requests to other origins than `origin`.
 */
export async function newPage(browser, origin, options = {}) {
  const context = await browser.newContext({ baseURL: origin, viewport: { width: 1280, height: 800 }, ...options });
  context.setDefaultTimeout(DEADLINE / 2);
  const page = await context.newPage();
  const faults = [];
  page.on('pageerror', (error) => faults.push(`exception: ${error.stack}`));
  page.on('console', (message) => {
    if (message.type() === 'error') faults.push(`console: ${message.text()} (${message.location().url})`);
  });
  page.on('dialog', (dialog) => {
    faults.push(`${dialog.type()}: ${dialog.message()}`);
    return dialog.dismiss();
  });
  page.on('request', (request) => {
    const url = new URL(request.url());
    if (url.protocol !== 'data:' && url.origin !== origin) faults.push(`request to another origin: ${url}`);
  });
  await page.addInitScript(() => {
    addEventListener('securitypolicyviolation', (event) =>
      console.error(`${event.violatedDirective} blocked ${event.blockedURI}`),
    );
  });
  return { page, faults };
}

/** Returns the card or section with this title. */
export function region(page, name) {
  return page.getByRole('region', { name, exact: true });
}

export function button(parent, name) {
  return parent.getByRole('button', { name, exact: true });
}

/** Runs in a page, and tells a browser that has stopped drawing from a server that has stopped answering. */
async function diagnose() {
  const { connection } = await import('/assets/connection.js');
  const isDrawing = await new Promise((resolve) => {
    requestAnimationFrame(() => resolve(true));
    setTimeout(resolve, 5000, false);
  });
  return { isDrawing, isHidden: document.hidden, connection, text: document.body.innerText };
}

/** Waits until the page shows the screen with this title, and nothing on it is still loading. */
export async function screenLoaded(page, title) {
  try {
    await page.getByRole('heading', { level: 1, name: title, exact: true }).waitFor();
  } catch (cause) {
    throw new Error(`the page does not show ${title}: ${JSON.stringify(await page.evaluate(diagnose))}`, { cause });
  }
  await page.getByRole('status').filter({ hasText: 'Loading' }).first().waitFor({ state: 'detached' });
}

/** Waits until `text` is visible in a page or a part of one. */
export function sees(parent, text, options) {
  return parent.getByText(text, options).filter({ visible: true }).first().waitFor();
}

/** Opens an action's dialog, enters its value if it has one, and returns the plan once that is shown. */
export async function preview(page, action, value) {
  await button(page, action).click();
  const dialog = page.getByRole('dialog');
  if (value !== undefined) {
    await dialog.locator('input').fill(value);
    await button(dialog, 'Preview').click();
  }
  await region(dialog, 'Plan').waitFor();
  return region(dialog, 'Plan');
}

/** Passes everything that the page receives from `fetch` to `receive`, including streams that never end. */
export async function tapResponses(page, receive) {
  await page.exposeFunction('tapResponse', receive);
  await page.addInitScript(() => {
    const original = window.fetch;
    window.fetch = async (...args) => {
      const response = await original(...args);
      const tap = new WritableStream({ write: (text) => window.tapResponse(response.url, text) });
      // The page aborts the requests of a screen that it leaves.
      response
        .clone()
        .body?.pipeThrough(new TextDecoderStream())
        .pipeTo(tap)
        .catch(() => {});
      return response;
    };
  });
}
