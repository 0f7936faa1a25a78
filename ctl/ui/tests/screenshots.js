// Saves a screenshot of each screen of a running dashboard, for docs/dashboard.md. It changes nothing in the swarm.
// Usage: SHOAL_SCREENSHOTS=DIR node screenshots.js LINK [SERVICE]
// LINK is an unused sign-in link. SERVICE is a replicated service; the default is the demo's shop_web.

import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';

import { button, launch, newPage, preview, region, screenLoaded } from './browser.js';

/** How long a screen is open before its screenshot, in milliseconds. Loads need two samples, and graphs many. */
const WAIT = { load: 3000, graph: 30_000 };

const directory = process.env.SHOAL_SCREENSHOTS;
const [link, service = 'shop_web', ...extra] = process.argv.slice(2);
if (!directory || !link || extra.length > 0) {
  console.error('usage: SHOAL_SCREENSHOTS=DIR node screenshots.js LINK [SERVICE]');
  process.exit(2);
}

const browser = await launch();
const { page, faults } = await newPage(browser, new URL(link).origin, { colorScheme: 'light' });

async function save(name, title, wait = 0, fullPage = true) {
  await screenLoaded(page, title);
  await setTimeout(wait);
  const path = join(directory, `${name}.png`);
  await page.screenshot({ path, fullPage });
  console.log(path);
}

/** Follows a link, and returns its text. Unlike loading a URL, this keeps the graphs' history. */
async function follow(locator) {
  const text = await locator.textContent();
  await locator.click();
  await page.mouse.move(0, 0);
  return text;
}

const links = (navigation) => page.getByRole('navigation', { name: navigation, exact: true }).getByRole('link');
const choose = (navigation, hasText) => follow(links(navigation).filter({ hasText }));

await page.goto(link);
await save('overview', 'Overview', WAIT.load);
await page.emulateMedia({ colorScheme: 'dark' });
await save('overview-dark', 'Overview', WAIT.load);
await page.emulateMedia({ colorScheme: 'light' });
await save('node', await follow(region(page, 'Nodes').getByRole('heading').getByRole('link').first()), WAIT.graph);
for (const title of ['Nodes', 'Networks', 'Volumes', 'Secrets', 'Configs', 'Events', 'Services']) {
  await save(title.toLowerCase(), await choose('Main', title), title === 'Nodes' ? WAIT.load : 0, false);
}

await page.goto(`/services/${encodeURIComponent(service)}`);
await save('service', service, WAIT.graph);
if (await button(page, 'Restart').isVisible()) {
  await preview(page, 'Restart');
  await save('plan', service, 0, false);
  await button(page, 'Cancel').click();
}
for (const tab of ['Logs', 'History', 'Settings']) {
  await choose('Service', tab);
  await save(`service-${tab.toLowerCase()}`, service, WAIT.load, false);
}
if (await links('Breadcrumb').count() > 1) await save('stack', await follow(links('Breadcrumb').last()));

await page.setViewportSize({ width: 390, height: 844 });
await save('overview-narrow', await choose('Main', 'Overview'), WAIT.load, false);

await browser.close();
for (const fault of faults) console.error(fault);
process.exitCode = faults.length > 0 ? 1 : 0;
