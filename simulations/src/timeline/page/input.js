// User input: panning, hovering, selection and search. Trace content is always inserted as text, never as markup.

function show(from, until) {
  // The trace has microsecond resolution.
  const length = Math.min(Math.max(until - from, 20), fullRange.until - fullRange.from);
  const begin = Math.min(Math.max(from, fullRange.from), fullRange.until - length);
  [view.from, view.until] = [begin, begin + length];
  requestRedraw();
}

function zoom(factor, x = (width + GUTTER) / 2) {
  const at = timeOf(Math.max(x, GUTTER));
  show(at - (at - view.from) * factor, at + (view.until - at) * factor);
}

function move(part) {
  const by = (view.until - view.from) * part;
  show(view.from + by, view.until + by);
}

function scrollTo(y) {
  view.scroll = Math.min(Math.max(0, y), scrollMax());
  requestRedraw();
}

function reveal(time, lane) {
  const half = (view.until - view.from) / 2;
  if (time < view.from || time > view.until) show(time - half, time + half);
  const y = yOf(lane);
  if (y < lanesTop || y > height) scrollTo(laneY[lane] - (height - lanesTop) / 2);
  requestRedraw();
}

// --- hit testing

function distance(x, y, [x0, y0, x1, y1]) {
  const [dx, dy] = [x1 - x0, y1 - y0];
  const part = ((x - x0) * dx + (y - y0) * dy) / (dx * dx + dy * dy || 1);
  const at = Math.min(1, Math.max(0, part));
  return Math.hypot(x - x0 - dx * at, y - y0 - dy * at);
}

function hitTest(x, y) {
  if (x < GUTTER || y < AXIS) return null;
  if (y < lanesTop) {
    const row = Math.floor((y - AXIS) / FAULT_ROW);
    const time = timeOf(x);
    const slack = timeOf(x + 4) - time;
    const isHere = (it) => it.row === row && it.from <= time + slack && (it.until ?? fullRange.until) >= time - slack;
    const bar = faultBars.find(isHere);
    return bar === undefined ? null : { bar };
  }
  let best = { distancePx: HIT_RADIUS };
  const end = firstAtOrAfter(events.at, timeOf(x + HIT_RADIUS));
  for (let nth = firstAtOrAfter(events.at, timeOf(x - HIT_RADIUS)); nth < end; nth += 1) {
    const isTall = events.kind[nth] === VIOLATION;
    const distancePx = Math.hypot(xOf(events.at[nth]) - x, isTall ? 0 : yOf(events.lane[nth]) - y);
    if (distancePx < best.distancePx) best = { distancePx, event: nth };
  }
  if (best.event !== undefined) return best;
  for (const nth of drawn) {
    const distancePx = distance(x, y, segment(nth));
    if (distancePx < best.distancePx) best = { distancePx, message: nth };
  }
  if (best.message !== undefined) return best;
  const time = timeOf(x);
  const isHere = (it) => {
    const block = it.kind === "fault" ? undefined : blockOf(it.hosts[0]);
    if (block === undefined || it.from > time || (it.until ?? fullRange.until) < time) return false;
    const inBlock = y - lanesTop + view.scroll - block.top;
    return inBlock >= 0 && inBlock < (it.kind === "leads" ? BAND : block.bottom - block.top);
  };
  const bar = bars.find(isHere);
  return bar === undefined ? null : { bar };
}

function linesOf(item) {
  if (item.message !== undefined) return messageLines(item.message);
  if (item.event !== undefined) return eventLines(item.event);
  return barLines(item.bar);
}

function showTooltip(event) {
  const box = byId("hint");
  const item = hitTest(event.offsetX, event.offsetY);
  box.hidden = item === null;
  chart.style.cursor = item === null ? (event.offsetX < GUTTER ? "pointer" : "grab") : "pointer";
  if (item === null) return;
  box.textContent = linesOf(item).join("\n");
  const left = Math.min(event.offsetX + 14, width - box.offsetWidth - 8);
  const isLow = event.offsetY + box.offsetHeight + 20 > height;
  box.style.left = `${Math.max(4, left)}px`;
  box.style.top = `${isLow ? event.offsetY - box.offsetHeight - 12 : event.offsetY + 16}px`;
}

// --- causal chains

const children = (() => {
  const byCause = new Map();
  messages.cause.forEach((cause, nth) => {
    if (cause < 0) return;
    if (byCause.has(cause)) byCause.get(cause).push(nth);
    else byCause.set(cause, [nth]);
  });
  return byCause;
})();

function chainOf(nth) {
  const linked = new Set([nth]);
  for (let at = messages.cause[nth]; at >= 0 && !linked.has(at); at = messages.cause[at]) linked.add(at);
  const open = [nth];
  while (open.length > 0) {
    for (const child of children.get(open.pop()) ?? []) {
      if (linked.has(child)) continue;
      linked.add(child);
      open.push(child);
    }
  }
  return linked;
}

function select(item) {
  selected = item;
  chain = item !== null && item.message !== undefined ? chainOf(item.message) : new Set();
  byId("detail").hidden = item === null;
  if (item !== null) {
    const [head, ...about] = linesOf(item);
    byId("chosen").textContent = head;
    const chainSummary = chain.size > 1 ? `\none of ${chain.size} messages in this causal chain` : "";
    byId("about").textContent = about.join("\n") + chainSummary;
    const listed = chain.size > 1 ? [...chain].sort((a, b) => a - b).slice(0, CHAIN_MAX) : [];
    byId("chain").replaceChildren(...listed.map((nth) => chainRow(nth, item.message)));
  }
  resize();
}

function chainRow(nth, current) {
  const row = document.createElement("li");
  const [from, to] = endpointsOf(nth).map(laneName);
  const at = (messages.sent[nth] / 1e6).toFixed(6).padStart(12);
  row.textContent = `${at}  ${nameOf(nth)} ${kindOf(nth)}  ${from} → ${to}  ${outcomeText(nth)}`;
  row.className = nth === current ? "is-chosen" : "";
  row.addEventListener("click", () => {
    select({ message: nth });
    reveal(messages.sent[nth], endpointsOf(nth)[0]);
  });
  return row;
}

// --- search

function search(text) {
  const query = text.trim().toLowerCase();
  if (query === "") {
    found = null;
    byId("found").textContent = "";
    requestRedraw();
    return;
  }
  const has = (it) => it.toLowerCase().includes(query);
  const inLane = lanes.map((_, lane) => has(laneName(lane)));
  const inName = run.names.map(has);
  const inPair = pairs.map(([from, to]) => inLane[from] || inLane[to]);
  found = { messages: new Uint8Array(nMessages), events: new Uint8Array(nEvents), hits: [], nth: -1 };
  for (let nth = 0; nth < nMessages; nth += 1) {
    if (!inName[messages.name[nth]] && !inPair[messages.pair[nth]]) continue;
    found.messages[nth] = 1;
    found.hits.push({ at: messages.sent[nth], message: nth });
  }
  for (let nth = 0; nth < nEvents; nth += 1) {
    if (!inLane[events.lane[nth]] && !has(events.text[nth])) continue;
    found.events[nth] = 1;
    found.hits.push({ at: events.at[nth], event: nth });
  }
  found.hits.sort((a, b) => a.at - b.at);
  byId("found").textContent = found.hits.length === 0 ? "no matches" : `${found.hits.length} found`;
  requestRedraw();
}

function next(by) {
  if (found === null || found.hits.length === 0) return;
  const n = found.hits.length;
  found.nth = found.nth < 0 ? Math.max(0, found.hits.findIndex((it) => it.at >= view.from)) : (found.nth + by + n) % n;
  const hit = found.hits[found.nth];
  byId("found").textContent = `${found.nth + 1} of ${n}`;
  select(hit);
  reveal(hit.at, hit.event === undefined ? endpointsOf(hit.message)[0] : events.lane[hit.event]);
}

// --- message name filter

function listNames() {
  const counts = new Uint32Array(run.names.length);
  for (const name of messages.name) counts[name] += 1;
  const order = [...counts.keys()].sort((a, b) => counts[b] - counts[a]);
  const rows = order.map((name) => {
    const [label, box, count] = ["label", "input", "span"].map((it) => document.createElement(it));
    [box.type, box.checked] = ["checkbox", true];
    box.addEventListener("change", () => {
      if (box.checked) hiddenNames.delete(name);
      else hiddenNames.add(name);
      requestRedraw();
    });
    count.className = "count";
    count.textContent = ` ${counts[name]}`;
    label.append(box, ` ${run.names[name]}`, count);
    return label;
  });
  byId("name-list").replaceChildren(...rows);
}

// --- event handlers

function fold(y) {
  const at = y - lanesTop + view.scroll;
  const block = blocks.find((it) => at >= it.top && at < it.bottom);
  if (block === undefined || block.nActors === 0) return;
  if (!folded.delete(block.host)) folded.add(block.host);
  layOut();
  scrollTo(view.scroll);
}

let drag = null;

chart.addEventListener("pointerdown", (event) => {
  chart.setPointerCapture(event.pointerId);
  drag = { x: event.offsetX, y: event.offsetY, ...view, hasMoved: false };
});

chart.addEventListener("pointermove", (event) => {
  if (drag === null) {
    showTooltip(event);
    return;
  }
  const [dx, dy] = [event.offsetX - drag.x, event.offsetY - drag.y];
  drag.hasMoved ||= Math.hypot(dx, dy) > 4;
  if (!drag.hasMoved) return;
  byId("hint").hidden = true;
  const by = (dx / (width - GUTTER)) * (drag.until - drag.from);
  show(drag.from - by, drag.until - by);
  scrollTo(drag.scroll - dy);
});

chart.addEventListener("pointerup", (event) => {
  const isClick = drag !== null && !drag.hasMoved;
  drag = null;
  if (!isClick) return;
  if (event.offsetX < GUTTER) fold(event.offsetY);
  else select(hitTest(event.offsetX, event.offsetY));
});

chart.addEventListener("pointerleave", () => {
  byId("hint").hidden = true;
});

chart.addEventListener("dblclick", (event) => zoom(0.25, event.offsetX));

chart.addEventListener(
  "wheel",
  (event) => {
    event.preventDefault();
    byId("hint").hidden = true;
    const isZoom = event.ctrlKey || event.metaKey || (scrollMax() === 0 && !event.shiftKey && event.deltaX === 0);
    if (isZoom) zoom(Math.exp(Math.max(-60, Math.min(60, event.deltaY)) / 200), event.offsetX);
    else if (event.shiftKey || event.deltaX !== 0) move((event.deltaX || event.deltaY) / width);
    else scrollTo(view.scroll + event.deltaY);
  },
  { passive: false },
);

function seekInOverview(event) {
  if (event.buttons === 0) return;
  const part = (event.offsetX - GUTTER) / (overview.clientWidth - GUTTER);
  const at = fullRange.from + part * (fullRange.until - fullRange.from);
  const half = (view.until - view.from) / 2;
  show(at - half, at + half);
}
overview.addEventListener("pointerdown", seekInOverview);
overview.addEventListener("pointermove", seekInOverview);

const KEYS = {
  "+": () => zoom(0.5),
  "=": () => zoom(0.5),
  "-": () => zoom(2),
  0: () => show(fullRange.from, fullRange.until),
  ArrowLeft: () => move(-0.2),
  ArrowRight: () => move(0.2),
  ArrowUp: () => scrollTo(view.scroll - 60),
  ArrowDown: () => scrollTo(view.scroll + 60),
  n: () => next(1),
  N: () => next(-1),
  Escape: () => select(null),
  "/": () => byId("search").focus(),
};

document.addEventListener("keydown", (event) => {
  if (event.target instanceof HTMLInputElement || event.ctrlKey || event.metaKey || event.altKey) return;
  const act = KEYS[event.key];
  if (act === undefined) return;
  event.preventDefault();
  act();
});

byId("search").addEventListener("input", (event) => search(event.target.value));
byId("search").addEventListener("keydown", (event) => {
  if (event.key === "Enter") next(event.shiftKey ? -1 : 1);
  if (event.key === "Escape") event.target.blur();
});
byId("zoom-in").addEventListener("click", () => zoom(0.5));
byId("zoom-out").addEventListener("click", () => zoom(2));
byId("whole").addEventListener("click", () => show(fullRange.from, fullRange.until));
byId("close").addEventListener("click", () => select(null));

// --- initialization

function readColors() {
  const style = getComputedStyle(document.documentElement);
  const names = "back band text faint line ask reply tell rejection bad good fault off event chosen";
  colors = Object.fromEntries(names.split(" ").map((it) => [it, style.getPropertyValue(`--${it}`).trim()]));
  requestRedraw();
}

function resize() {
  const scale = window.devicePixelRatio || 1;
  for (const canvas of [chart, overview]) {
    canvas.width = Math.round(canvas.clientWidth * scale);
    canvas.height = Math.round(canvas.clientHeight * scale);
    canvas.getContext("2d").setTransform(scale, 0, 0, scale, 0, 0);
  }
  [width, height] = [Math.max(chart.clientWidth, GUTTER + 100), chart.clientHeight];
  layOut();
  scrollTo(view.scroll);
}

byId("title").textContent = run.title;
const nLost = messages.fate.filter((it) => it !== ARRIVED).length;
const nViolations = events.kind.filter((it) => it === VIOLATION).length;
byId("summary").textContent =
  `${((fullRange.until - fullRange.from) / 1e6).toFixed(1)} s, ${nMessages} messages (${nLost} undelivered), ` +
  `${nEvents} events, ${faultBars.length} faults, ${nViolations} violations`;
listNames();
new ResizeObserver(resize).observe(chart);
window.matchMedia("(prefers-color-scheme: dark)").addEventListener("change", readColors);
readColors();
resize();
