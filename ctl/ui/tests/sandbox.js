// Three real hosts and a registry from deploy/sandbox.sh, and `shoal ui` connected to the first host.

import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { delimiter, join } from 'node:path';
import { pipeline } from 'node:stream';

import { binaries, findProgram, root, run, start, waitFor } from './processes.js';

export const REGISTRY = '10.98.0.100:5000';
export const SIGN_IN_LINK = /http:\/\/127\.0\.0\.1:\d+\/sign-in\?token=\S+/;

const script = join(root, 'deploy/sandbox.sh');
const shoal = join(binaries, 'shoal');

export class Sandbox {
  name = `shoal-ui-${process.pid}`;
  directory = `/tmp/${this.name}`;
  env = {
    ...process.env,
    PATH: binaries + delimiter + process.env.PATH,
    SHOAL_BIN_DIR: binaries,
    SHOAL_SANDBOX: this.name,
    SHOAL_HOST: `unix://${this.directory}/host1.sock`,
  };

  constructor() {
    process.on('exit', () => spawnSync(script, ['down'], { env: this.env, stdio: 'inherit' }));
  }

  daemonPid(host) {
    return Number(readFileSync(`${this.directory}/${host}.pid`, 'utf8'));
  }

  /** Runs deploy/sandbox.sh. */
  control(...args) {
    return run([script, ...args], this.env);
  }

  /** Runs the CLI against host1. */
  shoal(...args) {
    return run([shoal, ...args], this.env);
  }

  /** Creates a secret or a config. */
  store(kind, name, content, ...options) {
    return run([shoal, kind, 'create', ...options, name, '-'], this.env, content);
  }

  /** Starts the hosts, and makes host1 the only manager of a new swarm. */
  async init() {
    await this.control('up');
    await this.shoal('swarm', 'init', '--advertise-addr', '10.98.0.1');
  }

  /** Changes the host name that a daemon sees. The other methods keep using the original name. */
  rename(host, name) {
    const write = ['tee', '/proc/sys/kernel/hostname'];
    return run(['nsenter', '--uts', '--target', String(this.daemonPid(host)), ...write], this.env, name);
  }

  async joinWorker(host) {
    const token = await this.shoal('swarm', 'join-token', '--quiet', 'worker');
    const flags = [`--advertise-addr=10.98.0.${host.at(-1)}`, `--token=${token}`];
    await this.control('exec', host, shoal, 'swarm', 'join', ...flags, '10.98.0.1:2377');
  }

  /** Pushes busybox to the registry under another name. */
  pushImage(name, tag) {
    const push = ['bash', join(root, 'deploy/demo/image.sh'), findProgram('busybox'), REGISTRY, name, tag];
    return this.control('exec', 'host1', ...push);
  }

  /** Starts a command in a host's network namespace; see `start`. */
  startOn(host, command, env, pattern) {
    return start([script, 'exec', host, ...command], { ...this.env, ...env }, pattern);
  }

  /** Creates a user, and starts `shoal ui` as that user. It runs on host1, so a local port forwards to it. */
  async startDashboardAs(name, ...options) {
    const file = `${this.directory}/${name}.dockercontext`;
    await this.shoal('user', 'create', name, ...options, `--output=${file}`);
    await run(['tar', '-xf', file, `--one-top-level=${file}.d`], this.env);
    const env = { ...this.env, DOCKER_CERT_PATH: `${file}.d/tls/docker` };
    const network = `--net=/run/netns/${this.name}-host1`;
    const client = ['nsenter', network, shoal, '--tlsverify', '--host=tcp://10.98.0.1:2376'];
    await waitFor('the user port', () => run([...client, 'whoami'], env));
    const { match, stop } = await start([...client, 'ui'], env, SIGN_IN_LINK);
    const { port, pathname, search } = new URL(match);
    const server = createServer((socket) => {
      const relay = spawn('nsenter', [network, 'busybox', 'nc', '127.0.0.1', port]);
      pipeline(relay.stdout, socket, relay.stdin, () => relay.kill());
    });
    await once(server.listen(0, '127.0.0.1').unref(), 'listening');
    const origin = `http://127.0.0.1:${server.address().port}`;
    return { link: origin + pathname + search, origin, stop };
  }

  /** Starts `shoal ui`, and returns its sign-in link, its origin and a function that stops it. */
  async startDashboard(options = [], env = {}) {
    const { match: link, stop } = await start([shoal, 'ui', ...options], { ...this.env, ...env }, SIGN_IN_LINK);
    return { link, origin: new URL(link).origin, stop };
  }
}
