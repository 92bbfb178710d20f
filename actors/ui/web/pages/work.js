// @ts-check
// The parts of the Actors page that show where work waits: load, work queues, API requests, decisions and supervision.

import { inspect, usePoll } from '../api.js';
import { Age, Card, Empty, Facts, Link, Loaded, Unanswered } from '../components.js';
import { count, duration } from '../format.js';
import { link } from '../kinds.js';
import { html } from '../libraries.js';
import { Table } from '../table.js';
import { TraceLink } from './trace.js';

/**
 * These mirror wire/protocol/src/work.rs.
 * @typedef {{ window_ms: number, count: number, total_us: number, max_us: number }} WindowStats
 * @typedef {{ stage: string, name: string, for_ms: number }} StageWait
 * @typedef {{ address: { host: string, name: string }, parent: ?string, status: string, restarts: number,
 *   last_error: ?string }} ActorRow
 * @typedef {{ row: ActorRow, busy: WindowStats, finished: WindowStats, pending: number, oldest_ms: number,
 *   waits_for: ?string }} ActorLoad
 * @typedef {{ key: string, state: string, age_ms: number, retries: number, last_error: ?string,
 *   next_attempt_ms: ?number, waits_for: ?StageWait }} QueueItem
 * @typedef {{ host: string, at: number, user: string, client: string, verb: string, key: string, subresource: string,
 *   age_ms: number, waits_for: ?StageWait }} RequestRow
 * @typedef {{ finished: WindowStats, failed: number, last_error: ?string, last_request: RequestRow }} ClientLoad
 * @typedef {{ filters: { plugin: string, rejected: number, example: ?string[] }[], nodes: string[],
 *   scores: { plugin: string, scores: number[] }[] }} PluginResults
 * @typedef {{ host: string, at: number, actor: string, trace: string,
 *   decision: { trigger: string, reason: string, plan: string[], result: string, plugins: PluginResults } }} DecisionRow
 * @typedef {{ message: string, next: string[], key: ?string }} Bottleneck
 * @typedef {{ actors: ActorLoad[], queues: { status: string, total: number, items: QueueItem[] }[],
 *   requests: RequestRow[], slow_requests: RequestRow[], clients: ClientLoad[], decisions: DecisionRow[],
 *   bottlenecks: Bottleneck[], unanswered: object[] }} WorkReport
 */
/**
 * @template Row
 * @typedef {{ name: string, class?: string, value: (row: Row) => unknown, render?: (row: Row) => unknown }} Column
 */

const POLL_MS = 2000;
const ROWS_MAX = 1000;
/** @type {Record<string, string>} */
const STAGES = {
  AccessWebhook: 'authentication or authorization webhook',
  FairnessQueue: 'fairness queue',
  RequestBody: "the client's request body",
  AdmissionWebhook: 'admission webhook',
  ConversionWebhook: 'conversion webhook',
  AggregatedApi: 'aggregated API',
  SchedulerExtender: 'scheduler extender',
  QuotaLock: 'other writes to the quota',
  ReadIndex: "the leader's read index",
  Commit: 'the commit',
};

/** @param {?StageWait} wait */
const describeWait = (wait) => wait && `${STAGES[wait.stage]} ${wait.name} (${duration(wait.for_ms)})`;
/** @param {string} key */
const objectName = (key) => key.split('/').slice(2).filter(Boolean).join('/');
/** @param {RequestRow} request */
const summary = ({ verb, key, subresource }) => `${verb} ${objectName(key)} ${subresource}`;
/** @param {string} key */
const decisionsLink = (key) => link('actors', { tab: 'decisions', object: key });
/** @param {ActorRow} actor */
const actorLink = ({ address: { name, host } }) => html`<a href=${link('actors', { name, host })}>${name}</a>`;
/** @param {WindowStats} stats */
const perSecond = (stats) => Math.round((stats.count * 10_000) / Math.max(1, stats.window_ms)) / 10;
/** @param {WindowStats} stats */
const meanMs = (stats) => stats.total_us / 1000 / Math.max(1, stats.count);

/** @type {<Row>(name: string, ms: (row: Row) => ?number) => Column<Row>} */
const timeColumn = (name, ms) => ({ name, class: 'number', value: ms, render: (it) => ms(it) !== null && duration(ms(it)) });

/** @type {<Row>(rows: Row[], columns: Column<Row>[], empty: string) => unknown} */
const table = (rows, columns, empty) =>
  html`<${Table} rows=${rows.map((it, id) => ({ ...it, id }))} columns=${columns} empty=${empty} />`;

/** @type {(query: object, render: (report: WorkReport) => unknown, host?: string) => unknown} */
function useWork(query, render, host) {
  const state = usePoll(JSON.stringify([query, host]), () => inspect({ Work: query }, host), POLL_MS);
  /** @param {WorkReport} report */
  const content = (report) => html`<${Unanswered} hosts=${report.unanswered} />${render(report)}`;
  return html`<${Loaded} state=${state}>${content}<//>`;
}

/**
 * The page that shows what the bottleneck's next command prints.
 * @param {Bottleneck} bottleneck
 */
function nextLink({ next: [command, first, second], key }) {
  if (key) return decisionsLink(key);
  if (command === 'status') return link('overview');
  if (command === 'requests') return link('actors', { tab: 'requests', user: second });
  if (first === '--host') return link('actors', { name: command === 'raft' ? 'store' : command, host: second });
  const [name, host] = first.split('@');
  return link('actors', { name, host });
}

/** @type {Column<ActorLoad>[]} */
const LOAD_COLUMNS = [
  { name: 'Actor', class: 'name', value: (it) => it.row.address.name, render: (it) => actorLink(it.row) },
  { name: 'Host', class: 'muted secondary', value: (it) => it.row.address.host },
  { name: 'Busy %', class: 'number secondary', value: ({ busy }) => Math.round(busy.total_us / busy.window_ms) / 10 },
  { name: 'Per second', class: 'number secondary', value: (it) => perSecond(it.finished) },
  timeColumn('Mean', (it) => meanMs(it.finished)),
  timeColumn('Max', (it) => it.finished.max_us / 1000),
  { name: 'Pending', class: 'number', value: (it) => it.pending },
  timeColumn('Wait', (it) => it.oldest_ms),
  { name: 'For', class: 'wrap', value: (it) => it.waits_for },
];

export const Top = () => useWork({ Load: { by: 'Busy', limit: 50 } }, ({ actors, bottlenecks, unanswered }) => html`
  <${Card} title="Bottlenecks">
    ${bottlenecks.map((it) => html`<p class="note">${it.message} <a href=${nextLink(it)}>Details</a></p>`)}
    ${bottlenecks.length + unanswered.length === 0 && html`<${Empty}>No bottleneck found.<//>`}
  <//>
  <${Card} title="Load" aside="the last 10 to 20 seconds">${table(actors, LOAD_COLUMNS, 'No host responded.')}<//>`);

/** @type {Column<QueueItem>[]} */
const QUEUE_COLUMNS = [
  { name: 'Object', value: (it) => it.key, render: (it) => html`<${Link} to=${decisionsLink(it.key)}>${objectName(it.key)}<//>` },
  { name: 'State', value: (it) => it.state },
  timeColumn('Age', (it) => it.age_ms),
  { name: 'Retries', class: 'number', value: (it) => it.retries },
  timeColumn('Next attempt', (it) => it.next_attempt_ms),
  { name: 'Waits for', class: 'wrap', value: (it) => describeWait(it.waits_for) },
  { name: 'Last error', class: 'wrap', value: (it) => it.last_error },
];
/** @type {Record<string, string>} */
const EMPTY_QUEUES = {
  Active: 'No work is waiting.',
  Unresponsive: 'The actor did not respond in time.',
  Standby: 'This actor works only on the leader.',
};

/** @param {{ actor: string, host: string }} props */
export const WorkQueue = ({ actor, host }) => useWork({ Queue: { actor, limit: ROWS_MAX } }, ({ queues: [queue] }) =>
  queue && queue.status !== 'NoQueue' && html`
    <${Card} title="Work queue" aside=${count(queue.total)}>${table(queue.items, QUEUE_COLUMNS, EMPTY_QUEUES[queue.status])}<//>`,
host);

/** @type {Column<RequestRow>[]} */
const REQUEST_COLUMNS = [
  { name: 'Request', class: 'wrap', value: summary },
  { name: 'User', class: 'wrap', value: (it) => it.user },
  { name: 'Host', class: 'muted secondary', value: (it) => it.host },
  { name: 'Started', class: 'number muted secondary', value: (it) => -it.at, render: (it) => html`<${Age} time=${it.at} />` },
  timeColumn('Duration', (it) => it.age_ms),
  { name: 'Stage', class: 'wrap', value: (it) => describeWait(it.waits_for) ?? 'processing' },
];
/** @type {Column<ClientLoad>[]} */
const CLIENT_COLUMNS = [
  { name: 'User', class: 'wrap', value: (it) => it.last_request.user },
  { name: 'Host', class: 'muted secondary', value: (it) => it.last_request.host },
  { name: 'Per second', class: 'number', value: (it) => perSecond(it.finished) },
  timeColumn('Mean', (it) => meanMs(it.finished)),
  { name: 'Last request', class: 'wrap secondary', value: (it) => summary(it.last_request) },
  { name: 'Failed', class: 'number', value: (it) => it.failed },
  { name: 'Last error', class: 'wrap secondary', value: (it) => it.last_error },
];

/** @param {{ user?: string }} props */
export const Requests = ({ user }) => useWork({ Requests: { user, limit: ROWS_MAX } }, (report) => html`
  <${Card} title="In flight" aside=${user}>${table(report.requests, REQUEST_COLUMNS, 'No request is in flight.')}<//>
  <${Card} title="Busiest users">${table(report.clients, CLIENT_COLUMNS, 'There were no recent requests.')}<//>
  <${Card} title="Last slow requests">${table(report.slow_requests, REQUEST_COLUMNS, 'None took a second.')}<//>`);

/** @param {DecisionRow} row */
function decisionCard({ host, at, actor, trace, decision: { trigger, reason, plan, result, plugins } }) {
  const facts = [
    ['Trigger', trigger],
    ['Reason', reason],
    ['Plan', plan.join(', ')],
    ['Result', result],
    ...plugins.filters.map(({ plugin, rejected, example }) =>
      [`Filter ${plugin}`, example ? `rejected ${rejected}, such as ${example.join(': ')}` : 'rejected none']),
    ...plugins.scores.map(({ plugin, scores }) =>
      [`Score ${plugin}`, scores.map((it, index) => `${plugins.nodes[index]}: ${it}`).join(', ')]),
  ];
  const aside = html`<${TraceLink} trace=${trace} /> <${Age} time=${at} />`;
  return html`<${Card} title="${actor} on ${host}" aside=${aside}><${Facts} facts=${facts} /><//>`;
}

/** @param {{ object?: string }} props `object` is a store key. */
export const Decisions = ({ object = '' }) => useWork({ Decisions: { key: object } }, ({ decisions, requests }) => html`
  ${requests.length > 0 && html`<${Card} title="In flight">${table(requests, REQUEST_COLUMNS, '')}<//>`}
  ${[...decisions].reverse().map(decisionCard)}
  ${decisions.length === 0 && html`<${Card}><${Empty}>No recent decision about ${objectName(object)} is recorded.<//><//>`}`);

/** @type {Column<ActorRow & { depth: number }>[]} */
const TREE_COLUMNS = [
  { name: 'Actor', value: (it) => it.address.name, render: (it) => html`${'\u2003'.repeat(it.depth)}${it.depth > 0 && '└ '}${actorLink(it)}` },
  { name: 'Host', class: 'muted', value: (it) => it.address.host },
  { name: 'Status', class: 'secondary', value: (it) => it.status },
  { name: 'Restarts', class: 'number', value: (it) => it.restarts },
  { name: 'Last error', class: 'wrap secondary', value: (it) => it.last_error },
];

/** @param {{ actors: ActorRow[], unanswered: object[] }} reply */
function supervisionTree({ actors, unanswered }) {
  /** @type {(parent: ActorRow, child: ActorRow) => boolean} */
  const supervises = ({ address }, child) => child.parent === address.name && child.address.host === address.host;
  /** @type {(actor: ActorRow, depth: number) => (ActorRow & { depth: number })[]} */
  const subtree = (actor, depth) =>
    [{ ...actor, depth }, ...actors.filter((it) => supervises(actor, it)).flatMap((it) => subtree(it, depth + 1))];
  const roots = actors.filter((child) => !actors.some((it) => supervises(it, child)));
  return html`
    <${Unanswered} hosts=${unanswered} />
    ${actors.length >= ROWS_MAX && html`<p class="note">Only the first ${count(ROWS_MAX)} actors are listed.</p>`}
    ${table(roots.flatMap((it) => subtree(it, 0)), TREE_COLUMNS, 'No host responded.')}`;
}

export function Supervision() {
  const state = usePoll('tree', () => inspect({ Actors: { prefix: '', limit: ROWS_MAX } }), POLL_MS);
  return html`<${Card}><${Loaded} state=${state}>${supervisionTree}<//><//>`;
}
