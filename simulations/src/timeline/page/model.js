// The run's data and the view state. model.js, draw.js and input.js are concatenated into one script.
"use strict";

const byId = (id) => document.getElementById(id);
const run = JSON.parse(byId("run").textContent);
const { messages, events, lanes, pairs, hosts, bars } = run;
const nMessages = messages.sent.length;
const nEvents = events.at.length;
const [ARRIVED, LOST] = [0, 1];
const VIOLATION = run.event_kinds.indexOf("violations");

// --- layout, in pixels

const GUTTER = 200;
const AXIS = 24;
const FAULT_ROW = 17;
const FAULT_ROWS_MAX = 5;
// A host's row shows leadership above and events below. With few lanes, rows are stretched by up to STRETCH_MAX.
const HOST_ROW = 32;
const BAND = 17;
const ACTOR_ROW = 17;
const STRETCH_MAX = 3;
// Maximum distance between the pointer and the item that it selects.
const HIT_RADIUS = 7;
// With more than ARROWS_MAX visible arrows, lanes show a histogram instead. Up to LABELS_MAX arrows are labeled.
const ARROWS_MAX = 1500;
const COMPARED_MAX = 20000;
const LABELS_MAX = 60;
// Maximum number of messages listed for a causal chain.
const CHAIN_MAX = 300;

const chart = byId("chart");
const overview = byId("overview");
const context = chart.getContext("2d");
let width = 0;
let height = 0;
let colors = {};

// --- view state

const fullRange = { from: run.from, until: Math.max(run.until, run.from + 1000) };
const view = { ...fullRange, scroll: 0 };
const folded = new Set();
const hiddenNames = new Set();
let selected = null; // { message } or { event }
let chain = new Set();
let found = null; // { messages: Uint8Array, events: Uint8Array, hits: [], nth }
let isRedrawPending = false;

// A message sent more than this long before the start of the view cannot be visible.
const maxLatency = messages.took.reduce((max, it) => Math.max(max, it), 0);

function firstAtOrAfter(times, time) {
  let [low, high] = [0, times.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (times[middle] < time) low = middle + 1;
    else high = middle;
  }
  return low;
}

const xOf = (time) => GUTTER + ((time - view.from) / (view.until - view.from)) * (width - GUTTER);
const timeOf = (x) => view.from + ((x - GUTTER) / (width - GUTTER)) * (view.until - view.from);

// --- lanes

let laneY = new Float64Array(lanes.length);
let blocks = []; // One block per host, with all its lanes.
let lanesHeight = 0;
let actorRow = ACTOR_ROW;

const runHasEvents = events.lane.includes(0);

const laneName = (lane) => {
  const [host, actor] = lanes[lane];
  if (host === null) return "run";
  return actor === null ? hosts[host] : `${hosts[host]}/${actor}`;
};

function layOut() {
  place(1);
  const stretch = (height - lanesTop) / Math.max(1, lanesHeight);
  if (stretch > 1) place(Math.min(stretch, STRETCH_MAX));
}

function place(stretch) {
  let y = 0;
  actorRow = Math.floor(ACTOR_ROW * stretch);
  blocks = [];
  lanes.forEach(([host, actor], lane) => {
    if (actor === null) {
      const barHeight = host !== null || runHasEvents ? HOST_ROW : 0;
      blocks.push({ host, lane, top: y, bottom: y + barHeight, nActors: 0 });
      laneY[lane] = y + (BAND + HOST_ROW) / 2;
      y += barHeight;
      return;
    }
    const block = blocks[blocks.length - 1];
    block.nActors += 1;
    if (folded.has(host)) {
      laneY[lane] = laneY[block.lane];
      return;
    }
    laneY[lane] = y + actorRow / 2;
    y += actorRow;
    block.bottom = y;
  });
  lanesHeight = y;
}

// Overlapping faults are drawn in separate rows.
const faultBars = bars.filter((it) => it.kind === "fault");
const faultRows = (() => {
  const last = [];
  for (const bar of faultBars) {
    let row = last.findIndex((it) => (it.until ?? fullRange.until) <= bar.from);
    if (row < 0) row = Math.min(last.length, FAULT_ROWS_MAX - 1);
    if (last[row] !== undefined) last[row].next = bar.from;
    last[row] = bar;
    [bar.row, bar.next] = [row, Infinity];
  }
  return last.length;
})();
const lanesTop = AXIS + faultRows * FAULT_ROW;
const yOf = (lane) => lanesTop + laneY[lane] - view.scroll;
const scrollMax = () => Math.max(0, lanesHeight - (height - lanesTop));

// --- text

const seconds = (us) => `${(us / 1e6).toFixed(6)} s`;

function formatDuration(us) {
  if (us < 1000) return `${us} µs`;
  if (us < 1e6) return `${(us / 1000).toFixed(1)} ms`;
  return `${(us / 1e6).toFixed(1)} s`;
}

const nameOf = (nth) => run.names[messages.name[nth]];
const kindOf = (nth) => run.kinds[messages.kind[nth]];
const endpointsOf = (nth) => pairs[messages.pair[nth]];

function outcomeText(nth) {
  const took = formatDuration(messages.took[nth]);
  if (messages.fate[nth] === ARRIVED) return `took ${took}`;
  return messages.fate[nth] === LOST ? `lost after ${took}` : `not sent: ${messages.why[nth]}`;
}

function messageLines(nth) {
  const [from, to] = endpointsOf(nth).map(laneName);
  const head = `${nameOf(nth)} ${kindOf(nth)}: ${from} → ${to}`;
  return [head, `sent at ${seconds(messages.sent[nth])}, ${outcomeText(nth)}, ${messages.bytes[nth]} B`];
}

function eventLines(nth) {
  return [`${laneName(events.lane[nth])}: ${events.text[nth]}`, `at ${seconds(events.at[nth])}`];
}

function barLines(bar) {
  const subject = bar.kind === "fault" ? "fault" : hosts[bar.hosts[0]];
  const until = bar.until === null ? "the end" : seconds(bar.until);
  return [`${subject}: ${bar.text}`, `from ${seconds(bar.from)} until ${until}`];
}
