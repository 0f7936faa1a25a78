// Measures the dashboard with one real manager, 1,000 simulated workers and 10,000 tasks, and prints a Markdown table.
// Run it with `tests/bench/run.sh dashboard`; tests/bench/README.md describes the figures.
// Usage: node scale.bench.js TEST_BINARY, where TEST_BINARY is built from manager/tests/swarm.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { setTimeout } from 'node:timers/promises';

import { launch, newPage } from './browser.js';
import { DEADLINE, stopAll, waitFor } from './processes.js';
import { REGISTRY, Sandbox } from './sandbox.js';

const [WORKERS, SERVICES, REPLICAS] = [1000, 100, 100];
const ROUNDS = 5;
/** Traffic is counted for this long, in milliseconds, from the start of a change. */
const WINDOW = 5000;
/** The overview starts a failure analysis, which can outlast the page by this long and would slow the next round. */
const ANALYSIS = 8000;

const [workersProgram, ...extra] = process.argv.slice(2);
assert.ok(workersProgram && extra.length === 0, 'usage: node scale.bench.js TEST_BINARY');
const sandbox = new Sandbox();
const browser = await launch();
let tasks = SERVICES * REPLICAS;

async function createSwarm() {
  await sandbox.init();
  await sandbox.shoal('node', 'update', '--availability=drain', 'host1');
  const command = [workersProgram, '--ignored', '--nocapture', 'joins_fake_workers_until_input_ends'];
  const workers = await sandbox.startOn(
    'host2',
    command,
    {
      SHOAL_BENCH_MANAGER: '10.98.0.1:2377',
      SHOAL_BENCH_ROOT_CA: await sandbox.shoal('swarm', 'ca'),
      SHOAL_BENCH_TOKEN: await sandbox.shoal('swarm', 'join-token', '--quiet', 'worker'),
      SHOAL_BENCH_WORKERS: String(WORKERS),
    },
    /workers have joined/,
  );
  for (let index = 0; index < SERVICES; index++) {
    await sandbox.shoal(
      'service',
      'create',
      '--detach',
      `--name=service-${index}`,
      `--replicas=${REPLICAS}`,
      `--label=com.docker.stack.namespace=stack-${index % 10}`,
      '--reserve-cpu=0.1',
      '--reserve-memory=128M',
      `${REGISTRY}/busybox:1`,
    );
  }
  await waitFor('all tasks to run', async () => {
    const lines = (await sandbox.shoal('service', 'ls', '--format={{.Replicas}}')).split('\n');
    return lines.every((line) => line === `${REPLICAS}/${REPLICAS}`);
  });
  return workers;
}

/** Waits until the overview has painted this many running tasks, and the page is free to handle input. */
function totalShown(page, count) {
  const total = count.toLocaleString('en');
  // A locator polls too slowly to time this.
  return page.evaluate(
    ([text, deadline]) =>
      new Promise((resolve, reject) => {
        window.setTimeout(() => reject(new Error(`timed out waiting for "${text}"`)), deadline);
        const check = () => {
          if (document.querySelector('.totals')?.textContent.includes(text)) window.setTimeout(resolve);
          else requestAnimationFrame(check);
        };
        requestAnimationFrame(check);
      }),
    [`Tasks running${total} of ${total}`, DEADLINE],
  );
}

async function time(work) {
  const started = performance.now();
  await work();
  return performance.now() - started;
}

/** Starts `shoal ui`, and opens its link in a new profile after `delay` milliseconds. */
async function openDashboard(delay, env) {
  const dashboard = await sandbox.startDashboard([], env);
  const { page, faults } = await newPage(browser, dashboard.origin);
  await setTimeout(delay);
  const took = await time(async () => {
    await page.goto(dashboard.link, { waitUntil: 'commit' });
    await totalShown(page, tasks);
  });
  const close = async () => {
    for (const fault of faults) console.error(fault);
    await page.context().close();
    await dashboard.stop();
  };
  return { page, took, close };
}

/** Adds one replica to a service, and waits until the overview shows it running. */
function scale(page) {
  tasks += 1;
  const replicas = tasks - (SERVICES - 1) * REPLICAS;
  return Promise.all([totalShown(page, tasks), sandbox.shoal('service', 'scale', '--detach', `service-0=${replicas}`)]);
}

/** Relays a new socket to the manager's, counts the requests and the bytes of the responses, and returns its address. */
async function countingRelay(counts) {
  const path = `${sandbox.directory}/relay.sock`;
  const server = createServer((client) => {
    const daemon = connect(`${sandbox.directory}/host1.sock`);
    client.on(
      'data',
      (data) => (counts.daemonRequests += Number(/^(GET|HEAD|POST) \//.test(data.toString('latin1', 0, 6)))),
    );
    daemon.on('data', (data) => (counts.daemonBytes += data.length));
    for (const [from, to] of [
      [client, daemon],
      [daemon, client],
    ])
      from.on('error', () => to.destroy()).pipe(to);
  });
  await once(server.listen(path).unref(), 'listening');
  return `unix://${path}`;
}

async function rounds(measure) {
  const results = [];
  for (let round = 0; round < ROUNDS; round++) results.push(await measure());
  return results;
}

function row(figure, unit, values) {
  const sorted = values.map(Math.round).sort((a, b) => a - b);
  console.log(`| ${figure} | ${unit} | ${sorted[sorted.length >> 1]} | ${sorted.at(-1)} |`);
}

async function measureOpening() {
  for (const [when, delay] of [
    ['right after `shoal ui` starts', 0],
    ['5 s after `shoal ui` starts', 5000],
  ]) {
    row(
      `link opened ${when} -> overview interactive`,
      'ms',
      await rounds(async () => {
        const { took, close } = await openDashboard(delay);
        await close();
        await setTimeout(ANALYSIS);
        return took;
      }),
    );
  }
}

async function measureChanges() {
  const { page, close } = await openDashboard(0);
  row(
    '`service scale` started -> overview shows the new task running',
    'ms',
    await rounds(async () => {
      await setTimeout(2000);
      return time(() => scale(page));
    }),
  );
  await close();
}

async function measureTraffic() {
  const counts = { pageRequests: 0, pageBytes: 0, daemonRequests: 0, daemonBytes: 0 };
  const { page, close } = await openDashboard(0, { SHOAL_HOST: await countingRelay(counts) });
  const devtools = await page.context().newCDPSession(page);
  devtools.on('Network.requestWillBeSent', () => (counts.pageRequests += 1));
  devtools.on('Network.dataReceived', ({ dataLength }) => (counts.pageBytes += dataLength));
  await devtools.send('Network.enable');
  const count = async (work) => {
    for (const key of Object.keys(counts)) counts[key] = 0;
    await Promise.all([work(), setTimeout(WINDOW)]);
    return { ...counts };
  };
  // DevTools reports only the requests that start after it is enabled, and the stream must be among them.
  await page.reload();
  await totalShown(page, tasks);
  await setTimeout(WINDOW);
  for (const [what, work] of [
    ['no change', () => {}],
    ['one scale change', () => scale(page)],
  ]) {
    const results = await rounds(() => count(work));
    for (const [key, source, unit] of [
      ['pageRequests', 'page to `shoal ui`', 'requests'],
      ['pageBytes', '`shoal ui` to page', 'bytes'],
      ['daemonRequests', '`shoal ui` to daemon', 'requests'],
      ['daemonBytes', 'daemon to `shoal ui`', 'bytes'],
    ])
      row(
        `${WINDOW / 1000} s with ${what}: ${source}`,
        unit,
        results.map((result) => result[key]),
      );
  }
  await close();
}

try {
  const workers = await createSwarm();
  console.log(`| Figure | Unit | Median of ${ROUNDS} | Worst |\n|---|---|---|---|`);
  workers.child.stdin.write('\n');
  await measureOpening();
  await measureChanges();
  await measureTraffic();
  workers.child.stdin.end();
  assert.equal(await workers.exited, 0, 'the simulated workers failed');
} finally {
  await Promise.all([browser.close(), stopAll()]);
}
