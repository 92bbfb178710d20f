// Who changed an object and when, with the diff of each change.

import { get, query, usePoll } from '../api.js';
import { Age, Badge, Card, Empty, Loaded } from '../components.js';
import { html, useState } from '../libraries.js';

const OPERATIONS = { create: ['good', 'Created'], update: ['accent', 'Updated'], delete: ['bad', 'Deleted'] };
const LINE_CLASSES = { '+': 'added', '-': 'removed', '@': 'muted' };
const OPEN_ENTRIES = 3;

export function History({ kind, namespace, name, version }) {
  const path = `/kactor/v1/history${query({ group: kind.group, resource: kind.resource, namespace, name })}`;
  const list = ({ entries }) => entries.length === 0
    ? html`<${Empty}>No change is recorded for this object.<//>`
    : entries.map((it, index) => html`<${Entry} key=${it.revision} entry=${it} startsOpen=${index < OPEN_ENTRIES} />`);
  return html`<${Card}><${Loaded} state=${usePoll(path, () => get(path), 5000, version)}>${list}<//><//>`;
}

function Entry({ entry: { time, revision, user, operation, diff }, startsOpen }) {
  const [isOpen, setIsOpen] = useState(startsOpen);
  const [tone, label] = OPERATIONS[operation] ?? ['done', operation];
  const lines = (diff ?? '').replace(/^--- .*\n\+\+\+ .*\n/, '').trimEnd().split('\n');
  return html`
    <details class="change" open=${isOpen} onToggle=${(event) => setIsOpen(event.target.open)}>
      <summary>
        <${Badge} tone=${tone}>${label}<//> <strong>${user}</strong>
        <span class="muted total">revision ${revision} · <${Age} time=${time} /> ago</span>
      </summary>
      ${isOpen && diff && html`
        <pre class="code" tabindex="0">${lines.map((it) => html`<div class=${LINE_CLASSES[it[0]]}>${it}</div>`)}</pre>`}
    </details>`;
}
