// The health of objects, as `kactor why` judges it on the server with the user's permissions.

import { get, query, usePoll } from './api.js';
import { storeKey } from './kinds.js';
import { useMemo } from './libraries.js';

/** Ordered by how much attention an object needs. `Unchecked` is an object for which the server sent no verdict. */
const VERDICTS = {
  Problem: { tone: 'bad', label: 'Problem', rank: 0 },
  Waiting: { tone: 'wait', label: 'Waiting', rank: 1 },
  Unknown: { tone: 'done', label: 'Unknown', rank: 2 },
  Unchecked: { tone: 'done', label: 'Not checked', rank: 3 },
  Healthy: { tone: 'good', label: 'Healthy', rank: 4 },
};
const NOTE = { tone: 'done', label: 'Note', rank: 3 };

/** How to show a finding. A note reports no harm, whatever its verdict. */
export const verdictOf = ({ verdict, confidence }) => (confidence === 'note' ? NOTE : VERDICTS[verdict]);

const UNCHECKED = { verdict: 'Unchecked' };
const LIST_INTERVAL_MS = 15_000;

/** Explains what a store key names. An error discards the last answer, because its verdict may no longer be true. */
export function useWhy(key, intervalMs, version) {
  const state = usePoll(key, () => get(`/kactor/v1/ui/why${query({ key })}`), intervalMs, version);
  return state.error ? { error: state.error } : state;
}

/**
 * Checks the objects of a kind with one request, or with a null `kind` those that `kactor why` lists without a name.
 * With `false` it checks nothing. Returns `{ data, error, findingOf(row) }`. A new `version` checks again early.
 */
export function useHealth(kind, namespace, version) {
  const scope = kind?.isNamespaced === false ? '' : namespace;
  const key = kind === false ? null : storeKey(kind ?? { group: '', resource: '' }, scope, '');
  const { data, error } = useWhy(key, LIST_INTERVAL_MS, version);
  return useMemo(() => {
    const findings = new Map(Object.entries(data?.verdicts ?? {}).map(([path, verdict]) => [path, { verdict }]));
    // The groups that need the most attention come first, so they are applied last.
    for (const { cause, objects, ...group } of [...data?.groups ?? []].reverse()) {
      objects.forEach((it, index) => {
        if (data.verdicts[it] === 'Healthy') return; // The note stands beside that verdict.
        // The cause is worded for the group's first object.
        findings.set(it, { ...group, cause: index ? `As for ${objects[0]}: ${cause}` : cause });
      });
    }
    const path = (row) => [row.kind.name.toLowerCase(), row.namespace, row.name].filter(Boolean).join('/');
    return { data, error, findingOf: (row) => findings.get(path(row)) ?? UNCHECKED };
  }, [data, error]);
}

/** The number of rows for each tone. */
export function countByHealth(rows, health) {
  const counts = { good: 0, wait: 0, bad: 0, done: 0 };
  for (const row of rows) counts[verdictOf(health.findingOf(row)).tone] += 1;
  return counts;
}
