// Formats and parses numbers, times, quantities and selectors.

import { now } from './api.js';

const SUFFIXES = { n: 1e-9, u: 1e-6, m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15, E: 1e18 };
['Ki', 'Mi', 'Gi', 'Ti', 'Pi', 'Ei'].forEach((it, index) => (SUFFIXES[it] = 1024 ** (index + 1)));

export function parseQuantity(text = '0') {
  const [, number, suffix] = /^(.*?)([a-zA-Z]*)$/.exec(text);
  return Number(number) * (SUFFIXES[suffix] ?? 1) || 0;
}

const round = (value) => String(value >= 100 ? Math.round(value) : Number(value.toPrecision(value >= 1 ? 3 : 2)));

export const count = (value) => value.toLocaleString('en');
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? '' : 's'}`;
export const cores = (value) => (value >= 1 || value === 0 ? round(value) : `${round(value * 1000)}m`);
export const sum = (items, value) => items.reduce((total, it) => total + value(it), 0);

export function bytes(value) {
  const power = Math.max(0, Math.min(4, Math.floor(Math.log2(value) / 10)));
  return `${round(value / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export function duration(ms) {
  if (ms < 1000) return `${round(ms)} ms`;
  return ms < 120_000 ? `${round(ms / 1000)} s` : elapsed(ms);
}

export function elapsed(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const [size, unit] = [[86_400, 'd'], [3600, 'h'], [60, 'm']].find(([it]) => seconds >= 2 * it) ?? [1, 's'];
  return `${Math.floor(seconds / size)}${unit}`;
}

/** `time` is RFC 3339 or milliseconds since 1970. */
export const age = (time) => (time ? elapsed(now() - new Date(time)) : '');
export const clockTime = (time) => new Date(time).toLocaleTimeString('en-GB');

/** Converts a LabelSelector, or the label map of a Service, to its query syntax. */
export function labelSelector(selector = {}) {
  const { matchLabels, matchExpressions } = selector;
  const labels = Object.entries(matchLabels ?? (matchExpressions ? {} : selector)).map((it) => it.join('='));
  const expressions = (matchExpressions ?? []).map(({ key, operator, values }) => {
    return { Exists: key, DoesNotExist: `!${key}` }[operator] ?? `${key} ${operator.toLowerCase()} (${values})`;
  });
  return [...labels, ...expressions].join(',');
}
