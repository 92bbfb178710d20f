// The cluster at a glance: what is wrong and why, the hosts and their quorum, usage and recent warnings.

import { get, useObservable, usePoll } from '../api.js';
import { useCollection } from '../collection.js';
import { Badge, Breakdown, Card, Heading, Loaded, Mark, Prose, useWhy } from '../components.js';
import { count, elapsed, plural } from '../format.js';
import { SEVERITY, countByHealth, health } from '../health.js';
import { link, objectLink } from '../kinds.js';
import { html } from '../libraries.js';
import { EventTable, Table } from '../table.js';
import { UsageCharts, allocatable, isMeasurable, nodeUsage, usePodUsage } from '../usage.js';

/** Each listed object costs a `why` request. */
const EXPLAINED_MAX = 5;
const WORKLOAD_KINDS = ['deployments.apps', 'statefulsets.apps', 'daemonsets.apps', 'jobs.batch'];

export function Overview({ namespace }) {
  const status = usePoll('status', () => get('/kactor/v1/status'), 5000);
  const nodes = useCollection('nodes');
  const pods = useCollection('pods', namespace);
  const claims = useCollection('persistentvolumeclaims', namespace);
  const workloadLists = WORKLOAD_KINDS.map((it) => useCollection(it, namespace));
  const warnings = useCollection('events', namespace, { fieldSelector: 'type=Warning' });
  const usage = useObservable(nodeUsage);
  const showsPodUsage = Boolean(namespace) && isMeasurable(pods);
  const podUsage = usePodUsage(showsPodUsage, { namespace });
  const workloads = { ...workloadLists[0], rows: workloadLists.flatMap((it) => it.rows) };

  const isUnhealthy = (row) => SEVERITY[health(row)] < SEVERITY.good;
  const unhealthyWorkloads = workloads.rows.filter(isUnhealthy);
  // A workload's explanation leads to its pods, so those are not listed again.
  const workloadIds = new Set(unhealthyWorkloads.map((it) => it.id));
  const isCovered = ({ namespace, owner }) => {
    const name = owner?.kind === 'ReplicaSet' ? owner.name.replace(/-[^-]*$/, '') : owner?.name;
    return workloadIds.has(`${namespace}/${name}`);
  };
  const hasWorkloads = workloadLists.every((it) => it.isLoaded);
  const unhealthy = [
    ...nodes.rows.filter(isUnhealthy),
    ...unhealthyWorkloads,
    ...pods.rows.filter((it) => hasWorkloads && isUnhealthy(it) && !isCovered(it)),
    ...claims.rows.filter(isUnhealthy),
  ].sort((a, b) => SEVERITY[health(a)] - SEVERITY[health(b)]);

  const sources = [status, nodes, pods, claims, ...workloadLists];
  const isLoaded = sources.every((it) => it.isLoaded || it.data || it.error);
  const host = status.data?.host;
  return html`
    <${Heading} title="Overview">
      ${host && html`<span class="muted">${host.node} · kactor ${host.version} · up ${elapsed(status.data.uptime_seconds * 1000)}</span>`}
    <//>
    <div class="tiles">
      <${QuorumTile} status=${status} />
      <${HealthTile} title="Nodes" noun="ready" collection=${nodes} kind="nodes" />
      <${HealthTile} title="Workloads" noun="healthy" collection=${workloads} kind="deployments.apps" />
      <${HealthTile} title="Pods" noun="ready" collection=${pods} kind="pods" />
    </div>
    <${Attention} problems=${status.data?.problems ?? []} unhealthy=${unhealthy} isLoaded=${isLoaded}
      errors=${sources.map((it) => it.error).filter(Boolean)} />
    ${showsPodUsage && html`<${UsageCharts} samples=${podUsage.data?.samples} error=${podUsage.error} />`}
    ${!namespace && html`
      <${UsageCharts} samples=${usage.total} total=${allocatable(nodes.rows.map((it) => it.object))} error=${usage.error} />`}
    ${status.error?.code !== 403 && html`
      <${Card} title="Hosts"><${Loaded} state=${status}>${(it) => html`<${Hosts} status=${it} />`}<//><//>`}
    <${Card} title="Recent warnings" aside=${html`<a href=${link('list', { kind: 'events' })}>All events</a>`}>
      <${EventTable} collection=${warnings} hasObject pageRows=${8} empty="No recent warnings." />
    <//>`;
}

const Tile = ({ title, to, value, detail, counts }) => html`
  <${to ? 'a' : 'div'} class="card tile" href=${to}>
    <span class="muted">${title}</span>
    <span><strong>${value}</strong> <span class="muted">${detail}</span></span>
    <${Breakdown} counts=${counts ?? {}} />
  <//>`;

const unavailable = (error) => (error?.code === 403 ? 'no access' : error ? 'failed to load' : 'loading');

function HealthTile({ title, noun, collection: { rows, error, isLoaded }, kind }) {
  const to = link('list', { kind });
  if (rows.length === 0 && (error || !isLoaded)) {
    return html`<${Tile} title=${title} to=${to} value="–" detail=${unavailable(error)} />`;
  }
  const counts = countByHealth(rows);
  const detail = `of ${count(rows.length - counts.done)} ${noun}`;
  return html`<${Tile} title=${title} to=${to} value=${count(counts.good)} detail=${detail} counts=${counts} />`;
}

/** Whether the host that serves the page is connected to this one. */
function isReachable(status, host) {
  return host.name === status.links.host || status.links.links.some((it) => it.host === host.name && it.live);
}

function QuorumTile({ status: { data, error } }) {
  if (!data) return html`<${Tile} title="Quorum" value="–" detail=${unavailable(error)} />`;
  const voters = data.hosts.filter((it) => it.role === 'voter');
  const good = voters.filter((it) => isReachable(data, it)).length;
  const isLost = data.problems.some((it) => it.kind === 'NoQuorum');
  const detail = `${isLost ? `${good} ` : ''}of ${plural(voters.length, 'voter')} up`;
  const counts = { good, bad: voters.length - good };
  return html`<${Tile} title="Quorum" value=${isLost ? 'Lost' : good} detail=${detail} counts=${counts} />`;
}

function Attention({ problems, unhealthy, isLoaded, errors }) {
  const total = problems.length + unhealthy.length;
  if (total === 0) {
    const failure = errors.find((it) => it.code !== 403);
    const [tone, title, detail] = !isLoaded ? ['done', 'Checking the cluster…', '']
      : failure ? ['wait', 'The cluster could not be checked', failure.message]
      : errors.length ? ['done', 'No problems in what you may read', 'If your access is limited to a namespace, choose it above.']
      : ['good', 'No problems found', 'Hosts, nodes, workloads, pods and volume claims are healthy.'];
    return html`
      <${Card}><div class="finding"><${Mark} tone=${tone} /><div><strong>${title}</strong><p class="muted">${detail}</p></div></div><//>`;
  }
  const nMore = unhealthy.length - EXPLAINED_MAX;
  return html`
    <${Card} title="Needs attention" aside=${count(total)}>
      ${problems.map(({ kind, message }) => html`
        <div class="finding">
          <${Mark} tone="bad" />
          <div><strong>${kind.replace(/(?<=[a-z])[A-Z]/g, (it) => ` ${it.toLowerCase()}`)}</strong><p><${Prose} text=${message} /></p></div>
        </div>`)}
      ${unhealthy.slice(0, EXPLAINED_MAX).map((row) => html`<${Finding} key=${row.kind.id + row.id} row=${row} />`)}
      ${nMore > 0 && html`
        <p class="more"><a href=${link('list', { kind: unhealthy[EXPLAINED_MAX].kind.id })}>${count(nMore)} more</a></p>`}
    <//>`;
}

function Finding({ row }) {
  const { kind, namespace, name } = row;
  const { data, error } = useWhy(kind, namespace, name, 10_000);
  return html`
    <div class="finding">
      <${Mark} tone=${data?.verdict === 'Problem' ? 'bad' : health(row)} />
      <div>
        <a href=${objectLink(kind, namespace, name)}><strong>${name}</strong></a>
        <span class="muted"> ${kind.name}${namespace && ` in ${namespace}`}</span>
        <p><${Prose} text=${data?.cause ?? error?.message ?? '…'} /></p>
        ${data?.fix && html`<p class="muted"><${Prose} text=${data.fix} /></p>`}
      </div>
    </div>`;
}

function Hosts({ status }) {
  const state = (host) => (host.leaving ? ['wait', 'Leaving'] : isReachable(status, host) ? ['good', 'Connected']
    : ['bad', 'Unreachable']);
  const columns = [
    { name: 'Name', class: 'name', value: (it) => it.name },
    {
      name: 'State',
      value: (it) => SEVERITY[state(it)[0]],
      render: (it) => html`<${Badge} tone=${state(it)[0]}>${state(it)[1]}<//>`,
    },
    { name: 'Role', value: (it) => (it.leads ? 'leader' : it.role) },
    { name: 'Address', class: 'secondary', value: (it) => it.address },
    { name: 'Version', class: 'secondary', value: (it) => it.version },
    { name: 'Replication lag', class: 'number secondary', value: (it) => it.lag ?? '' },
  ];
  const rows = status.hosts.map((it) => ({ ...it, id: it.name }));
  return html`<${Table} rows=${rows} columns=${columns} sortBy="State" pageRows=${10} />`;
}
