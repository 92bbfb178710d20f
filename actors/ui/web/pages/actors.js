// The actors of all hosts, and one actor with its mailbox, recent messages and state.

import { inspect, usePoll } from '../api.js';
import { Age, Badge, Card, Empty, Facts, Heading, Loaded, Meter, Tabs, Unanswered } from '../components.js';
import { count, duration } from '../format.js';
import { link } from '../kinds.js';
import { html } from '../libraries.js';
import { Table } from '../table.js';
import { TraceLink } from './trace.js';
import { Decisions, Requests, Supervision, Top, WorkQueue } from './work.js';

/** The server's limit for one reply. */
const ROWS_MAX = 1000;
const STATUS_TONES = { Running: 'good', Starting: 'wait', BackingOff: 'bad', Stopped: 'done' };

const status = (actor) => html`<${Badge} tone=${STATUS_TONES[actor.status]}>${actor.status}<//>`;
const mailbox = ({ mailbox_len: length, mailbox_len_max: capacity }) =>
  html`<${Meter} value=${length} total=${capacity}>${count(length)} <span class="muted">/ ${count(capacity)}</span><//>`;

const messageColumn = { name: 'Message', value: (it) => it.message };
const fromColumn = { name: 'From', class: 'muted secondary', value: (it) => it.from };
const traceColumn = { name: 'Trace', value: (it) => it.trace, render: (it) => html`<${TraceLink} trace=${it.trace} />` };
const ageColumn = { name: 'Age', class: 'number muted', value: (it) => -it.at, render: (it) => html`<${Age} time=${it.at} />` };
const withIds = (rows) => rows.map((it, id) => ({ ...it, id }));

export function Actors({ params }) {
  if (params.name) return html`<${Actor} name=${params.name} host=${params.host} />`;
  const sections = [
    [undefined, 'Actors', html`<${Card}><${ActorList} /><//>`],
    ['top', 'Top', html`<${Top} />`],
    ['requests', 'Requests', html`<${Requests} user=${params.user} />`],
    ['tree', 'Supervision', html`<${Supervision} />`],
    ['dead', 'Dead letters', html`<${Card}><${DeadLetters} /><//>`],
  ];
  if (params.object) sections.push(['decisions', 'Decisions', html`<${Decisions} object=${params.object} />`]);
  const [current, , content] = sections.find(([tab]) => tab === params.tab) ?? sections[0];
  const tabs = sections.map(([tab, label]) => [label, link('actors', { tab, object: params.object }), tab === current]);
  return html`<${Heading} title="Actors" /><${Tabs} tabs=${tabs} />${content}`;
}

function ActorList() {
  // If there are more actors than fit into a reply, those with waiting messages must not be the ones left out.
  const load = async () => {
    const busiest = await inspect({ Top: { by: 'Busy', limit: ROWS_MAX } });
    const isPartial = busiest.actors.length >= ROWS_MAX;
    const waiting = isPartial ? (await inspect({ Top: { by: 'Mailbox', limit: 100 } })).actors : [];
    const rows = [...busiest.actors, ...waiting].map((it) => {
      const id = `${it.address.name} ${it.host}`;
      return [id, { ...it, id, text: `${id} ${it.kind} ${it.status}`.toLowerCase() }];
    });
    return { rows: [...new Map(rows).values()], isPartial, unanswered: busiest.unanswered };
  };
  const name = ({ address, host }) => html`<a href=${link('actors', { name: address.name, host })}>${address.name}</a>`;
  const columns = [
    { name: 'Actor', class: 'name', value: (it) => it.address.name, render: name },
    { name: 'Host', class: 'muted secondary', value: (it) => it.host },
    { name: 'Status', class: 'secondary', value: (it) => it.status, render: status },
    { name: 'Mailbox', value: (it) => it.mailbox_len, render: mailbox },
    { name: 'Oldest', class: 'number secondary', value: (it) => it.oldest_wait_ms, render: (it) => it.mailbox_len > 0 && duration(it.oldest_wait_ms) },
    { name: 'Handled', class: 'number secondary', value: (it) => it.handled, render: (it) => count(it.handled) },
    { name: 'Busy', class: 'number', value: (it) => it.busy_us, render: (it) => duration(it.busy_us / 1000) },
    { name: 'Restarts', class: 'number secondary', value: (it) => it.restarts },
  ];
  return html`
    <${Loaded} state=${usePoll('actors', load, 3000)}>${({ rows, isPartial, unanswered }) => html`
      <${Unanswered} hosts=${unanswered} />
      ${isPartial && html`<p class="note">Only the busiest actors and those with the fullest mailboxes are listed.</p>`}
      <${Table} rows=${rows} columns=${columns} sortBy="Busy" isDescending filter="Filter actors" />`}
    <//>`;
}

function DeadLetters() {
  const columns = [
    messageColumn,
    fromColumn,
    { name: 'To', value: (it) => it.to },
    { name: 'Reason', class: 'wrap', value: (it) => it.reason },
    traceColumn,
    ageColumn,
  ];
  return html`
    <${Loaded} state=${usePoll('dead', () => inspect({ Dead: { limit: 200 } }), 5000)}>${({ letters, unanswered }) => html`
      <${Unanswered} hosts=${unanswered} />
      <${Table} rows=${withIds(letters)} columns=${columns} sortBy="Age" empty="Every message was delivered." />`}
    <//>`;
}

function prettyJson(text) {
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return text;
  }
}

function Actor({ name, host }) {
  const load = () => Promise.all([
    inspect({ Inspect: { actor: name } }, host),
    inspect({ Mailbox: { actor: name, limit: 200 } }, host),
  ]);
  const state = usePoll(`${name}@${host}`, load, 2000);
  const [{ report } = {}, { letters } = {}] = state.data ?? [];
  const heading = html`
    <${Heading} title=${name} above=${html`<a href=${link('actors')}>Actors</a> / ${host}`}>${report && status(report.row)}<//>`;
  if (!report) return html`${heading}<${Card}><${Loaded} state=${state} /><//>`;
  const { row, handling } = report;
  const facts = [
    ['Kind', row.kind],
    ['Parent', row.parent && html`<a href=${link('actors', { name: row.parent, host })}>${row.parent}</a>`],
    ['Executor', row.lane],
    ['Handling', handling && `${handling.message}, for ${duration(handling.for_ms)}`],
    ['Handled', count(row.handled)],
    ['Busy', duration(row.busy_us / 1000)],
    ['Restarts', row.restarts],
    ['Last error', row.last_error],
  ];
  const waitColumn = { name: 'Waiting', class: 'number', value: (it) => it.waits_ms, render: (it) => duration(it.waits_ms) };
  const summaryColumn = { name: 'Summary', class: 'wrap', value: (it) => it.note };
  return html`
    ${heading}
    <div class="columns">
      <${Card} title="Details"><${Facts} facts=${facts} /><//>
      <${Card} title="Mailbox" aside=${mailbox(row)}>
        <${Table} rows=${withIds(letters)} columns=${[messageColumn, fromColumn, traceColumn, waitColumn]} pageRows=${8}
          empty="No message is waiting." />
      <//>
    </div>
    <${WorkQueue} actor=${name} host=${host} />
    <${Card} title="Recent messages">
      <${Table} rows=${withIds(report.last_inputs).reverse()} pageRows=${10}
        columns=${[messageColumn, fromColumn, summaryColumn, traceColumn, ageColumn]} />
    <//>
    <${Card} title="State">
      ${report.state ? html`<pre class="code" tabindex="0">${prettyJson(report.state)}</pre>`
        : html`<${Empty}>The actor did not respond in time.<//>`}
    <//>`;
}
