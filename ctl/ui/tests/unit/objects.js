// Builds healthy nodes, services and tasks, for a test to change.

export const NOW = Date.UTC(2030, 0, 31, 12);

export function node(hostname, fields = {}) {
  const health = { state: 'ready', availability: 'active', managerStatus: '', message: '', shortOf: [] };
  return { id: `id-${hostname}`, hostname, role: 'worker', ...health, ...fields };
}

export function service(name, fields = {}) {
  return { id: `id-${name}`, name, mode: 'replicated', running: 1, desired: 1, nextRun: null, update: null, ...fields };
}

export function task(state, fields = {}) {
  const desired = ['pending', 'running'].includes(state) ? 'running' : 'shutdown';
  return { state, desired, slot: 0, node: 'id-host1', error: '', since: NOW, ...fields };
}
