// CPU and memory usage from metrics.k8s.io, and its charts. That API has no history, so the page collects the samples.

import { Observable, get, now, query, retryDelay, session, sleep, useObservable, usePoll } from './api.js';
import { Card, Failure } from './components.js';
import { bytes, clockTime, cores, parseQuantity, sum } from './format.js';
import { html, uPlot, useEffect, useRef, useState } from './libraries.js';

const METRICS = '/apis/metrics.k8s.io/v1beta1';
/** The server measures each node at most every 15 s. */
const INTERVAL_MS = 15_500;
const SAMPLES_MAX = 240;
/** With more pods, polling their usage would cost the host more than it is worth. */
const MEASURED_PODS_MAX = 2000;
const POD_SERIES_MAX = 50;
const WINDOW_SECONDS_MIN = 120;

/** The colors of the current theme change with this value. */
export const themeVersion = new Observable(0);

const parseUsage = (usage) => ({ cpu: parseQuantity(usage.cpu), memory: parseQuantity(usage.memory) });
const addUp = (usages) => ({ cpu: sum(usages, (it) => it.cpu), memory: sum(usages, (it) => it.memory) });

function append(samples = [], usage) {
  const time = now() / 1000;
  const isRepeated = time - samples.at(-1)?.time < INTERVAL_MS / 2000;
  return isRepeated ? samples : [...samples.slice(1 - SAMPLES_MAX), { time, ...usage }];
}

/** `{ total, byNode, error }`, with a list of samples for the cluster and for each node. */
export const nodeUsage = new Observable({ total: [], byNode: new Map() });

export async function collectNodeUsage() {
  while (session.value.user) {
    let delay = INTERVAL_MS;
    try {
      const usages = (await get(`${METRICS}/nodes`)).items.map((it) => [it.metadata.name, parseUsage(it.usage)]);
      const { total, byNode } = nodeUsage.value;
      nodeUsage.set({
        total: usages.length ? append(total, addUp(usages.map(([, it]) => it))) : total,
        byNode: new Map(usages.map(([name, usage]) => [name, append(byNode.get(name), usage)])),
      });
    } catch (error) {
      nodeUsage.set({ ...nodeUsage.value, error });
      delay = Math.max(delay, retryDelay(error));
    }
    await sleep(delay);
  }
}

export const isMeasurable = ({ rows, isLoaded }) => isLoaded && rows.length > 0 && rows.length <= MEASURED_PODS_MAX;

const podSeries = new Map();

/** Polls one pod, the pods of a selector, or all pods. Returns `{ data: { samples, byPod }, error }`. */
export function usePodUsage(isEnabled, { namespace, name, labelSelector }) {
  const scope = namespace ? `/namespaces/${encodeURIComponent(namespace)}` : '';
  const path = `${METRICS}${scope}/pods${name ? `/${encodeURIComponent(name)}` : query({ labelSelector })}`;
  const load = async () => {
    const response = await get(path).catch((error) => (error.code === 404 ? { items: [] } : Promise.reject(error)));
    const byPod = new Map((response.items ?? [response]).map(({ metadata, containers }) => {
      return [`${metadata.namespace}/${metadata.name}`, addUp(containers.map((it) => parseUsage(it.usage)))];
    }));
    const samples = byPod.size ? append(podSeries.get(path), addUp([...byPod.values()])) : podSeries.get(path) ?? [];
    podSeries.delete(path);
    podSeries.set(path, samples);
    if (podSeries.size > POD_SERIES_MAX) podSeries.delete(podSeries.keys().next().value);
    return { samples, byPod };
  };
  return usePoll(isEnabled ? path : null, load, INTERVAL_MS);
}

export const allocatable = (nodes) => addUp(nodes.map((it) => parseUsage(it.status?.allocatable ?? {})));

const BINARY_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);
const CHARTS = [
  { field: 'cpu', title: 'CPU', format: cores, unit: ' cores', color: '--accent', floor: 0.01 },
  { field: 'memory', title: 'Memory', format: bytes, unit: '', color: '--teal', floor: 2 ** 20, incrs: BINARY_STEPS },
];

function chartOptions({ format, color, floor, incrs }, element, onCursor) {
  const css = (name) => getComputedStyle(element).getPropertyValue(name).trim();
  const axis = { stroke: css('--muted'), font: `11px ${css('--sans')}`, ticks: { show: false } };
  const fill = ({ ctx, bbox }) => {
    const gradient = ctx.createLinearGradient(0, bbox.top, 0, bbox.top + bbox.height);
    gradient.addColorStop(0, `${css(color)}50`);
    gradient.addColorStop(1, `${css(color)}05`);
    return gradient;
  };
  const timeLabels = (_, times, __, ___, step) => times.map((it) => clockTime(it * 1000).slice(0, step < 60 ? 8 : 5));
  return {
    width: element.clientWidth,
    height: 140,
    // A time label is centered on its tick, so half of it can extend past the plot.
    padding: [10, 32, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    hooks: { setCursor: [(plot) => onCursor(plot.cursor.idx)] },
    scales: {
      x: { range: ({ data: [times] }) => [Math.min(times[0], times.at(-1) - WINDOW_SECONDS_MIN), times.at(-1)] },
      y: { range: (_, __, max) => [0, Math.max(floor, max * 1.25)] },
    },
    axes: [
      { ...axis, size: 26, space: 90, grid: { show: false }, values: timeLabels },
      { ...axis, size: 68, space: 28, incrs, grid: { stroke: css('--line'), width: 1 }, values: (_, it) => it.map(format) },
    ],
    series: [{}, { stroke: css(color), width: 2, fill, points: { show: ({ data }) => data[0].length < 2 } }],
  };
}

function Chart({ chart, samples, total, error }) {
  const [element, plot] = [useRef(), useRef()];
  const [cursor, setCursor] = useState(null);
  const theme = useObservable(themeVersion);
  const hasSamples = samples.length > 0;
  const data = () => [samples.map((it) => it.time), samples.map((it) => it[chart.field])];
  useEffect(() => {
    if (!hasSamples) return undefined;
    const created = new uPlot(chartOptions(chart, element.current, setCursor), data(), element.current);
    const observer = new ResizeObserver(([it]) => created.setSize({ width: it.contentRect.width, height: 140 }));
    observer.observe(element.current);
    plot.current = created;
    return () => (observer.disconnect(), created.destroy());
  }, [theme, hasSamples]);
  useEffect(() => void (hasSamples && plot.current.setData(data())), [samples]);
  const sample = samples[cursor] ?? samples.at(-1);
  const withUnit = (value) => chart.format(value) + (value >= 1 ? chart.unit : '');
  const share = sample && total > 0 && `${Math.round((100 * sample[chart.field]) / total)}% of ${withUnit(total)}`;
  const detail = samples[cursor] ? `at ${clockTime(sample.time * 1000)}` : share;
  const aside = sample && html`<strong>${withUnit(sample[chart.field])}</strong> ${detail}`;
  return html`
    <${Card} title=${chart.title} aside=${aside}>
      ${hasSamples ? html`<div key="chart" class="chart" ref=${element} role="img" aria-label="${chart.title} usage over time" />`
        : error ? html`<${Failure} error=${error} />` : html`<p class="empty chart">No measurements yet.</p>`}
    <//>`;
}

/** Shows nothing to a user who may not read metrics. */
export const UsageCharts = ({ samples = [], total, error }) => error?.code !== 403 && html`
  <div class="columns usage">
    ${CHARTS.map((chart) => html`<${Chart} ...${{ chart, samples, error }} total=${total?.[chart.field]} />`)}
  </div>`;
