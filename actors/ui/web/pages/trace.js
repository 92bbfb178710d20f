// A trace as a timeline: one lane for each actor, grouped by host, and the list of its messages and trace events.

import { ApiError, inspect, usePoll } from '../api.js';
import { Card, Empty, Failure, Heading, Link, Loaded, Unanswered } from '../components.js';
import { clockTime, duration, plural } from '../format.js';
import { keyLink, link } from '../kinds.js';
import { html, useState } from '../libraries.js';
import { Table } from '../table.js';

const QUERY_ROWS_MAX = 1000;
const STEPS_MAX = 300;
const LANE_HEIGHT = 28;
const AXIS_HEIGHT = 26;
const LABEL_SPACING = 90;
const NOTHING_RECORDED = 'Nothing is recorded. Each actor keeps only its last 64 messages.';

const hex = (trace) => BigInt(trace).toString(16).padStart(16, '0');

export const TraceLink = ({ trace }) => trace !== '0' &&
  html`<a class="mono" href=${link('trace', { id: hex(trace) })}>${hex(trace).slice(0, 8)}</a>`;

export function TracePage({ params: { id } }) {
  const open = (event) => {
    event.preventDefault();
    location.hash = link('trace', { id: event.target.elements.trace.value.trim() });
  };
  const hint = 'Enter a trace ID, open the Trace tab of an object, or choose a trace among the messages of an actor.';
  return html`
    <${Heading} title="Trace">
      <form class="inline" onSubmit=${open}>
        <input key=${id} name="trace" data-filter class="mono" placeholder="Trace ID" aria-label="Trace ID" defaultValue=${id} />
        <button class="button">Show</button>
      </form>
    <//>
    ${!id ? html`<${Card}><${Empty}>${hint}<//><//>`
      : /^[0-9a-f]{1,16}$/i.test(id) ? html`<${Timeline} key=${id} trace=${BigInt(`0x${id}`).toString()} />`
      : html`<${Card}><${Failure} error=${new ApiError(404, 'A trace ID has 16 hexadecimal digits.')} /><//>`}`;
}

/** The traces that touched an object. Each host finds only those that it recorded, so the chosen one is queried again. */
export function ObjectTraces({ objectKey }) {
  const state = usePoll(objectKey, () => inspect({ TraceOf: { key: objectKey, limit: QUERY_ROWS_MAX } }), 5000);
  const [chosen, setChosen] = useState();
  if (!state.data) return html`<${Card}><${Loaded} state=${state} /><//>`;
  const byTrace = new Map();
  for (const step of toSteps(state.data)) {
    if (!byTrace.has(step.trace)) byTrace.set(step.trace, []);
    byTrace.get(step.trace).push(step);
  }
  const traces = [...byTrace.values()].reverse();
  if (traces.length === 0) return html`<${Card}><${Empty}>${NOTHING_RECORDED}<//><//>`;
  // Most traces are status updates. One in which an actor made a decision about the object says more.
  const hasDecision = (steps) => steps.some((it) => it.key === objectKey && it.actor !== 'api');
  const trace = byTrace.has(chosen) ? chosen : (traces.find(hasDecision) ?? traces[0])[0].trace;
  const picker = html`
    <select aria-label="Trace" value=${trace} onChange=${(event) => setChosen(event.target.value)}>
      ${traces.map((steps) => steps.find((it) => it.text) ?? steps[0]).map((first) => html`
        <option key=${first.trace} value=${first.trace}>${clockTime(first.at)} ${describe(first).slice(0, 70)}</option>`)}
    </select>`;
  return html`<${Timeline} trace=${trace} picker=${picker} />`;
}

const describe = (step) => (step.message ? `${step.message} from ${step.from}` : step.text);

/** Merges messages and trace events. Times are in milliseconds, so a message goes before the events that it caused. */
function toSteps({ records, notes }) {
  return [...records, ...notes].sort((a, b) => a.at - b.at).map((step, id) => {
    const [actor, host = step.host] = step.from?.split('#')[0].split('@') ?? [];
    return { ...step, id, sender: actor && { actor, host } };
  });
}

const laneOf = ({ host, actor }) => `${host} ${actor}`;

/** Leaves out the many controllers that were told about a change and did nothing. */
function withoutBystanders(steps) {
  const active = steps.filter((it) => it.message !== 'CacheChanged').flatMap((it) => [it, it.sender ?? it]);
  const lanes = new Set(active.map(laneOf));
  return lanes.size === 0 ? steps : steps.filter((it) => lanes.has(laneOf(it)));
}

function Timeline({ trace, picker }) {
  const state = usePoll(trace, () => inspect({ Trace: { trace, limit: QUERY_ROWS_MAX } }), 3000);
  const [selected, setSelected] = useState();
  const [showsAll, setShowsAll] = useState(false);
  const allSteps = state.data ? toSteps(state.data) : [];
  const steps = (showsAll ? allSteps : withoutBystanders(allSteps)).slice(0, STEPS_MAX);
  const start = steps[0]?.at;
  const what = (it) => (it.message
    ? html`<span class="chip">${it.message}</span> <span class="muted">from ${it.from}</span> ${it.note}`
    : html`<${Link} to=${keyLink(it.key)}>${it.key.split('/').at(-1)}<//> ${it.text}`);
  const actor = (it) => html`<${Link} to=${it.message && link('actors', { name: it.actor, host: it.host })}>${it.actor}<//>`;
  const columns = [
    { name: 'Time', class: 'number muted', value: (it) => it.id, render: (it) => `+${duration(it.at - start)}` },
    { name: 'Host', class: 'muted secondary', value: (it) => it.host },
    { name: 'Actor', value: (it) => it.actor, render: actor },
    { name: 'What happened', class: 'wrap', value: describe, render: what },
  ];
  const step = steps.find((it) => it.id === selected);
  const hosts = plural(new Set(steps.map((it) => it.host)).size, 'host');
  const diagram = ({ unanswered }) => html`
    <${Unanswered} hosts=${unanswered} />
    ${steps.length === 0 ? html`<${Empty}>${NOTHING_RECORDED}<//>` : html`
      <${Lanes} steps=${steps} selected=${selected} onSelect=${setSelected} />
      <p class="caption">${step ? what(step) : html`
        <span class="muted">Dots are messages, and rings are writes and decisions. Long pauses are shortened.</span>`}</p>`}`;
  return html`
    <${Card}>
      <div class="toolbar">
        <h2>Timeline</h2>
        ${picker}
        <label><input type="checkbox" onChange=${(event) => setShowsAll(event.target.checked)} /> Idle controllers</label>
        ${start && html`<span class="muted total">${duration(steps.at(-1).at - start)} on ${hosts} · <${TraceLink} trace=${trace} /></span>`}
      </div>
      <${Loaded} state=${state}>${diagram}<//>
    <//>
    ${start && html`<${Card}><${Table} rows=${steps} columns=${columns} sortBy="Time" /><//>`}`;
}

function Lanes({ steps, selected, onSelect }) {
  const actors = steps.flatMap((it) => [it.sender ?? it, it]);
  const rows = [...new Set(actors.map((it) => it.host))].flatMap((host) => {
    const lanes = new Map(actors.filter((it) => it.host === host).map((it) => [laneOf(it), it.actor]));
    return [{ label: host }, ...[...lanes].map(([lane, label]) => ({ lane, label }))];
  });
  const rowY = (index) => AXIS_HEIGHT + (index + 0.5) * LANE_HEIGHT;
  const laneY = (actor) => rowY(rows.findIndex((it) => it.lane === laneOf(actor)));
  const spacing = Math.max(11, Math.min(48, 640 / steps.length));
  let width = 24;
  const points = steps.map((step, index) => {
    if (index > 0) width += spacing + 2 * Math.log2(1 + step.at - steps[index - 1].at);
    return { step, x: width, y: laneY(step) };
  });
  const labels = [];
  for (const point of points) if (point.x - (labels.at(-1)?.x ?? -Infinity) >= LABEL_SPACING) labels.push(point);
  const height = rowY(rows.length - 0.5);
  const edge = ({ step, x, y }) => {
    const [fromX, fromY] = [x - spacing, laneY(step.sender)];
    return html`<path class="edge" d="M${fromX} ${fromY}C${x} ${fromY} ${fromX} ${y} ${x} ${y}" />`;
  };
  return html`
    <div class="lanes">
      <div class="names">${rows.map((it) => html`<div class=${it.lane ? '' : 'host'} title=${it.label}>${it.label}</div>`)}</div>
      <div class="scroll" tabindex="0" role="img" aria-label="Timeline; the table below lists the same steps">
        <svg width=${width + 50} height=${height}>
          ${rows.map((it, index) => it.lane && html`<line x1="0" x2="100%" y1=${rowY(index)} y2=${rowY(index)} />`)}
          ${labels.map(({ step, x }) => html`
            <line x1=${x} x2=${x} y1=${AXIS_HEIGHT} y2=${height} />
            <text x=${x - 8} y="16">+${duration(step.at - steps[0].at)}</text>`)}
          ${points.filter((it) => it.step.sender).map(edge)}
          ${points.map(({ step, x, y }) => html`
            <circle class=${step.message ? 'message' : 'decision'} cx=${x} cy=${y} r=${step.id === selected ? 7 : 4.5}
              onPointerEnter=${() => onSelect(step.id)} />`)}
        </svg>
      </div>
    </div>`;
}
