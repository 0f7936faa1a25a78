// Runs `deploy/demo.sh --keep`, opens the link and uses the environment that it prints, and interrupts it.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { it } from 'node:test';

import { launch, newPage, screenLoaded, sees } from './browser.js';
import { root, run, start, stopAll, waitFor } from './processes.js';
import { SIGN_IN_LINK, Sandbox } from './sandbox.js';

const script = join(root, 'deploy/demo.sh');

it('the demo refuses unknown arguments', async () => {
  for (const args of [['--kep'], ['--keep', 'now']])
    await assert.rejects(run([script, ...args]), { code: 2, stderr: /usage/ });
});

it('the demo keeps a swarm and its dashboard running until it is interrupted', async (test) => {
  const [sandbox, browser] = [new Sandbox(), await launch()];
  test.after(() => Promise.all([browser.close(), stopAll()]));
  const demo = await start([script, '--keep'], sandbox.env, /Press Ctrl-C to stop and remove/);
  const printed = (pattern) => demo.lines.flatMap((line) => line.match(pattern) ?? []);
  const shell = (command) => run(['sh', '-ec', `${printed(/export PATH=.*/)[0]}\n${command}`]);

  const [link] = printed(SIGN_IN_LINK);
  const { page, faults } = await newPage(browser, new URL(link).origin);
  await page.goto(link);
  await screenLoaded(page, 'Overview');
  await page.goto('/services/shop_shopper/logs');
  await sees(page.getByRole('log'), /web-\d on host\d, version 1/);
  assert.deepEqual(faults, []);
  demo.child.stdin.write('\n');
  await waitFor('a second link', () => new Set(printed(SIGN_IN_LINK)).size === 2);

  assert.match(await shell('docker node ls'), /host3/);
  assert.match(await shell('shoal service exec shop_db cat /run/secrets/db-password'), /^\S{32}$/);
  assert.match(await shell(printed(/sandbox\.sh .*:8080\//)[0]), /version 1/);
  assert.match(await shell(printed(/sandbox\.sh .*https:.*/)[0]), /version 1/);
  assert.match(await shell(printed(/sandbox\.sh .*curl .*api\.localhost.*/)[0]), /api, version 1/);
  assert.match(await shell(printed(/sandbox\.sh .*\/metrics/)[0]), /container_cpu_usage_seconds_total/);

  assert.equal(await demo.stop(), 130);
  assert.ok(!existsSync(sandbox.directory) && !existsSync(`/run/netns/${sandbox.name}-host1`));
  await assert.rejects(fetch(new URL(link).origin), 'the dashboard is still running');
});
