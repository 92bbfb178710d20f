// Judges a row by its columns: 'good', 'wait', 'bad', 'done', or undefined for a kind without a notion of health.

const POD_WAITING = /^(Pending|ContainerCreating|PodInitializing|Terminating|SchedulingGated|Init:\d+\/\d+)$/;
const PHASES = {
  Active: 'good', Available: 'good', Bound: 'good', Running: 'good', Complete: 'done', Released: 'done',
  Suspended: 'done', Pending: 'wait', Terminating: 'wait', Failed: 'bad', FailureTarget: 'bad', Lost: 'bad',
};

export const SEVERITY = { bad: 0, wait: 1, good: 2, done: 3 };

function replicas(ready, desired) {
  if (ready >= desired) return desired === 0 ? 'done' : 'good';
  return ready === 0 ? 'bad' : 'wait';
}

export function health({ kind, cells, isDeleting }) {
  if (isDeleting) return 'wait';
  const [ready, desired] = String(cells.Ready).split('/').map(Number);
  switch (kind.id) {
    case 'pods':
      if (cells.Status === 'Running') return ready === desired ? 'good' : 'wait';
      if (cells.Status === 'Completed' || cells.Status === 'Succeeded') return 'done';
      return POD_WAITING.test(cells.Status) ? 'wait' : 'bad';
    case 'nodes':
      return cells.Status === 'Ready' ? 'good' : cells.Status.startsWith('Ready') ? 'wait' : 'bad';
    case 'deployments.apps':
    case 'statefulsets.apps':
      return replicas(ready, desired);
    case 'daemonsets.apps':
    case 'replicasets.apps':
      return replicas(ready, Number(cells.Desired));
    default:
      return Object.hasOwn(PHASES, cells.Status) ? PHASES[cells.Status] : undefined;
  }
}

export function countByHealth(rows) {
  const counts = { good: 0, wait: 0, bad: 0, done: 0 };
  for (const row of rows) counts[health(row) ?? 'done'] += 1;
  return counts;
}

export const VERDICTS = { Healthy: 'good', Waiting: 'wait', Problem: 'bad', Unknown: 'done' };
