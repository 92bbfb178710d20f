// The live log of a container, for a pod or for one of a workload's pods.

import { get, query, readLines, retryDelay, send, sleep, usePoll } from '../api.js';
import { useCollection } from '../collection.js';
import { Card, Empty, Failure, Loaded } from '../components.js';
import { clockTime } from '../format.js';
import { apiPath, kinds } from '../kinds.js';
import { html, useEffect, useLayoutEffect, useRef, useState } from '../libraries.js';

const TAIL_LINES = 500;
const LINES_MAX = 2000;
const LINE_CHARS_MAX = 8000;
const LISTED_PODS_MAX = 200;
const TERMINAL_CODES = /\x1b\[[0-9;?]*[a-zA-Z]/g;

const Select = ({ label, options, value, onChange }) => options.length > 1 && html`
  <select aria-label=${label} value=${value} onChange=${(event) => onChange(event.target.value)}>
    ${options.map((it) => html`<option>${it}</option>`)}
  </select>`;

export function Logs({ namespace, name, selector }) {
  const pods = useCollection(selector && 'pods', namespace, { labelSelector: selector });
  const [chosen, setChosen] = useState();
  const names = selector ? pods.rows.slice(0, LISTED_PODS_MAX).map((it) => it.name) : [name];
  const podName = names.includes(chosen) ? chosen : names[0];
  const path = podName ? apiPath(kinds.get('pods'), namespace, podName) : null;
  const pod = usePoll(path, () => get(path), 60_000);
  if (pods.error) return html`<${Card}><${Failure} error=${pods.error} /><//>`;
  if (!path) return html`<${Card}><${Empty}>${pods.isLoaded ? 'There are no pods.' : 'Loading…'}<//><//>`;
  const picker = html`<${Select} label="Pod" options=${names} value=${podName} onChange=${setChosen} />`;
  const view = (it) => html`<${PodLog} key=${path} path=${path} pod=${it} picker=${picker} />`;
  return html`<${Card}><${Loaded} state=${pod}>${view}<//><//>`;
}

/** Pads the fraction of a second, so that timestamps compare as text. */
const sortable = (time) => time.replace(/(?:\.(\d*))?Z$/, (_, digits = '') => `.${digits.padEnd(9, '0')}`);

/** Follows a log. When the stream ends, such as at a restart, it continues after the last line that it has. */
function useLog(path, container, previous) {
  const [state, setState] = useState({ lines: [] });
  useEffect(() => {
    const abort = new AbortController();
    let [lines, nLines, timer, sinceTime] = [[], 0];
    const publish = (error) => {
      timer = undefined;
      if (!abort.signal.aborted) setState({ lines, error, isLoaded: true });
    };
    const follow = async () => {
      const params = { container, previous, follow: !previous, timestamps: true, tailLines: TAIL_LINES, sinceTime };
      const response = await send(`${path}/log${query(params)}`, { accept: '*/*', signal: abort.signal });
      const seen = sortable(sinceTime ?? '');
      publish();
      for await (const batch of readLines(response, LINE_CHARS_MAX)) {
        const parsed = batch.slice(-LINES_MAX).map((line) => {
          const [prefix = '', time] = /^(\d{4}-[\d\-T:.]+Z) ?/.exec(line) ?? [];
          const text = line.slice(prefix.length, LINE_CHARS_MAX).replace(TERMINAL_CODES, '');
          return { id: nLines++, time, text };
        });
        const added = parsed.filter((it) => !it.time || sortable(it.time) > seen);
        sinceTime = added.findLast((it) => it.time)?.time ?? sinceTime;
        lines = [...lines, ...added].slice(-LINES_MAX);
        timer ??= setTimeout(publish, 200);
      }
    };
    setState({ lines });
    (async () => {
      do {
        const error = await follow().catch((it) => it);
        if (error?.code) publish(error);
        await sleep(retryDelay(error ?? {}));
      } while (!previous && !abort.signal.aborted);
    })();
    return () => abort.abort();
  }, [path, container, previous]);
  return state;
}

function PodLog({ path, pod: { metadata, spec }, picker }) {
  const containers = [...spec.containers, ...(spec.initContainers ?? [])].map((it) => it.name);
  const preferred = metadata.annotations?.['kubectl.kubernetes.io/default-container'];
  const [container, setContainer] = useState(containers.includes(preferred) ? preferred : containers[0]);
  const [previous, setPrevious] = useState(false);
  const [search, setSearch] = useState('');
  const { lines, error, isLoaded } = useLog(path, container, previous);
  const [element, isAtEnd] = [useRef(), useRef(true)];
  useLayoutEffect(() => {
    if (isAtEnd.current && element.current) element.current.scrollTop = element.current.scrollHeight;
  });
  const onScroll = ({ target }) => (isAtEnd.current = target.scrollHeight - target.scrollTop - target.clientHeight < 30);
  const shown = lines.filter((it) => it.text.toLowerCase().includes(search.toLowerCase()));
  const empty = !isLoaded ? 'Loading…' : lines.length ? 'Nothing matches the filter.' : 'The log is empty.';
  return html`
    <div class="toolbar">
      <input type="search" data-filter placeholder="Filter lines" aria-label="Filter lines"
        onInput=${(event) => setSearch(event.target.value)} />
      ${picker}
      <${Select} label="Container" options=${containers} value=${container} onChange=${setContainer} />
      <label><input type="checkbox" onChange=${(event) => setPrevious(event.target.checked)} /> Previous run</label>
    </div>
    ${error && html`<p class="note" role="status">${error.message}</p>`}
    ${shown.length === 0 ? !error && html`<${Empty}>${empty}<//>` : html`
      <pre class="code log" ref=${element} onScroll=${onScroll} tabindex="0">${shown.map(({ id, time, text }) => html`
        <div key=${id}><time title=${time}>${time && clockTime(time)}</time>${text}</div>`)}</pre>`}`;
}
