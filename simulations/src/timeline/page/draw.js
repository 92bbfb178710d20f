// Draws the visible lanes, bars, arrows and events, and above them the faults and the overview.

function requestRedraw() {
  if (isRedrawPending) return;
  isRedrawPending = true;
  requestAnimationFrame(() => {
    isRedrawPending = false;
    draw();
    drawOverview();
  });
}

function line(x0, y0, x1, y1) {
  context.moveTo(x0, y0);
  context.lineTo(x1, y1);
}

function cross(x, y) {
  line(x - 4, y - 4, x + 4, y + 4);
  line(x - 4, y + 4, x + 4, y - 4);
}

function drawClippedText(text, x, y, available) {
  if (available < 14) return;
  let shown = text;
  const max = Math.floor(available / 6.2);
  if (text.length > max) shown = `${text.slice(0, Math.max(0, max - 1))}…`;
  context.fillText(shown, x, y);
}

// Returns a message's line. A lost message stops short of its receiver, and an unsent one near its sender.
function segment(nth) {
  const [from, to] = endpointsOf(nth);
  const [y0, y1] = [yOf(from), yOf(to)];
  const x0 = xOf(messages.sent[nth]);
  const x1 = xOf(messages.sent[nth] + messages.took[nth]);
  const part = [1, 0.75, 0.2][messages.fate[nth]];
  return [x0, y0, x1, y0 + (y1 - y0) * part];
}

function visibleRange() {
  const first = firstAtOrAfter(messages.sent, view.from - maxLatency);
  const end = firstAtOrAfter(messages.sent, view.until);
  return [first, end];
}

// Overlapping arrows between the same two lanes are drawn once. Delivered messages never hide lost ones.
function visibleMessages(isIncluded) {
  const [first, end] = visibleRange();
  const last = new Int32Array(pairs.length).fill(-1);
  const lastLost = new Int32Array(pairs.length).fill(-1);
  const shown = [];
  for (let nth = first; nth < end; nth += 1) {
    if (messages.sent[nth] + messages.took[nth] < view.from) continue;
    if (hiddenNames.has(messages.name[nth]) || !isIncluded(nth)) continue;
    const x = Math.round(xOf(messages.sent[nth]));
    const covered = messages.fate[nth] === ARRIVED ? last : lastLost;
    const pair = messages.pair[nth];
    if (covered[pair] === x) continue;
    covered[pair] = x;
    shown.push(nth);
  }
  return shown;
}

function drawArrows(shown, lineWidth) {
  context.lineWidth = lineWidth;
  run.kinds.forEach((kind, number) => {
    context.strokeStyle = colors[kind];
    context.fillStyle = colors[kind];
    const arrived = shown.filter((nth) => messages.kind[nth] === number && messages.fate[nth] === ARRIVED);
    const segments = arrived.map(segment);
    context.beginPath();
    for (const [x0, y0, x1, y1] of segments) line(x0, y0, x1, y1);
    context.stroke();
    context.beginPath();
    for (const [x0, y0, x1, y1] of segments) {
      const angle = Math.atan2(y1 - y0, x1 - x0);
      context.moveTo(x1, y1);
      context.lineTo(x1 - 7 * Math.cos(angle - 0.35), y1 - 7 * Math.sin(angle - 0.35));
      context.lineTo(x1 - 7 * Math.cos(angle + 0.35), y1 - 7 * Math.sin(angle + 0.35));
    }
    context.fill();
  });
  context.strokeStyle = colors.bad;
  context.beginPath();
  for (const nth of shown) {
    if (messages.fate[nth] === ARRIVED) continue;
    const [x0, y0, x1, y1] = segment(nth);
    line(x0, y0, x1, y1);
    cross(x1, y1);
  }
  context.stroke();
}

// Draws each lane's message count when there are too many arrows. Undelivered messages are marked in red.
function drawHistogram(isIncluded) {
  const wide = 3;
  const columns = Math.ceil((width - GUTTER) / wide) + 1;
  const good = new Uint32Array(lanes.length * columns);
  const bad = new Uint32Array(lanes.length * columns);
  const count = (to, lane, time) => {
    const column = Math.floor((xOf(time) - GUTTER) / wide);
    if (column >= 0 && column < columns) to[lane * columns + column] += 1;
  };
  const [first, end] = visibleRange();
  for (let nth = first; nth < end; nth += 1) {
    if (hiddenNames.has(messages.name[nth]) || !isIncluded(nth)) continue;
    const [from, to] = endpointsOf(nth);
    const counts = messages.fate[nth] === ARRIVED ? good : bad;
    count(counts, from, messages.sent[nth]);
    if (messages.fate[nth] === ARRIVED) count(counts, to, messages.sent[nth] + messages.took[nth]);
  }
  const max = Math.sqrt(good.reduce((a, b) => Math.max(a, b), 1));
  const [goodPath, badPath] = [new Path2D(), new Path2D()];
  lanes.forEach(([, actor], lane) => {
    const available = (actor === null ? HOST_ROW - BAND : actorRow) - 3;
    const floor = yOf(lane) + available / 2;
    if (floor < lanesTop || floor - available > height) return;
    for (let column = 0; column < columns; column += 1) {
      const x = GUTTER + column * wide;
      const [n, nBad] = [good[lane * columns + column], bad[lane * columns + column]];
      const barHeight = Math.max(1.5, (Math.sqrt(n) / max) * available);
      if (n > 0) goodPath.rect(x, floor - barHeight, wide, barHeight);
      if (nBad > 0) badPath.rect(x, floor - 3, wide, 4);
    }
  });
  context.fillStyle = colors.ask;
  context.fill(goodPath);
  context.fillStyle = colors.bad;
  context.fill(badPath);
}

function drawNames(shown) {
  if (shown.length > LABELS_MAX) return;
  for (const nth of shown) {
    const [x0, y0, x1, y1] = segment(nth);
    context.fillStyle = messages.fate[nth] === ARRIVED ? colors[kindOf(nth)] : colors.bad;
    const down = y1 > y0 ? 1 : -1;
    context.fillText(nameOf(nth), x0 + (x1 - x0) * 0.25 + 6, y0 + down * 11);
  }
}

const highlightFilter = () => {
  if (chain.size > 0) return (nth) => chain.has(nth);
  return found === null ? null : (nth) => found.messages[nth] === 1;
};

// The messages currently drawn as arrows, for hit testing.
let drawn = [];

function drawFiltered(isIncluded, lineWidth) {
  const [first, end] = visibleRange();
  const shown = end - first > COMPARED_MAX ? null : visibleMessages(isIncluded);
  if (shown === null || shown.length > ARROWS_MAX) {
    drawHistogram(isIncluded);
    return;
  }
  drawn = drawn.concat(shown);
  drawArrows(shown, lineWidth);
  if (context.globalAlpha === 1) drawNames(shown);
}

function drawMessages() {
  const isHighlighted = highlightFilter();
  drawn = [];
  if (isHighlighted === null) {
    drawFiltered(() => true, 1);
    return;
  }
  context.globalAlpha = 0.15;
  drawFiltered(() => true, 1);
  context.globalAlpha = 1;
  drawFiltered(isHighlighted, 2);
}

function drawEvents() {
  const last = new Int32Array(lanes.length * run.event_kinds.length).fill(-1);
  const end = firstAtOrAfter(events.at, view.until + 1);
  for (let nth = firstAtOrAfter(events.at, view.from); nth < end; nth += 1) {
    const [lane, kind] = [events.lane[nth], events.kind[nth]];
    const x = Math.round(xOf(events.at[nth]));
    const place = lane * run.event_kinds.length + kind;
    const isFound = found !== null && found.events[nth] === 1;
    if (last[place] === x && !isFound) continue;
    last[place] = x;
    const y = yOf(lane);
    if (kind === VIOLATION) {
      context.strokeStyle = colors.bad;
      context.lineWidth = 2;
      context.beginPath();
      line(x, lanesTop, x, height);
      cross(x, y);
      context.stroke();
      continue;
    }
    const isSelected = selected !== null && selected.event === nth;
    context.globalAlpha = isSelected || isFound ? 1 : found !== null ? 0.2 : 0.7;
    context.fillStyle = isSelected || isFound ? colors.chosen : colors.event;
    const size = isSelected || isFound ? 7 : 3;
    context.fillRect(x - size / 2, y - size / 2, size, size);
    context.globalAlpha = 1;
  }
}

const blockOf = (host) => blocks.find((it) => it.host === host);

function drawBars() {
  for (const bar of bars) {
    const until = bar.until ?? fullRange.until;
    if (until < view.from || bar.from > view.until) continue;
    const x0 = Math.max(GUTTER, xOf(bar.from));
    const x1 = Math.max(x0 + 2, Math.min(width, xOf(until)));
    const affected = bar.hosts.length > 0 ? bar.hosts.map(blockOf) : blocks;
    for (const block of affected) {
      const y = lanesTop + block.top - view.scroll;
      const rows = block.bottom - block.top;
      if (bar.kind === "leads") {
        context.fillStyle = colors.good;
        context.globalAlpha = 0.28;
        context.fillRect(x0, y + 1, x1 - x0, BAND);
        context.globalAlpha = 1;
        context.fillStyle = colors.text;
        drawClippedText(bar.text, x0 + 5, y + BAND / 2 + 1, x1 - x0 - 10);
      } else {
        context.fillStyle = bar.kind === "off" ? colors.off : colors.fault;
        context.globalAlpha = bar.kind === "off" ? 0.3 : 0.09;
        context.fillRect(x0, y, x1 - x0, rows);
        context.globalAlpha = 1;
      }
    }
  }
}

function drawFaultRows() {
  context.fillStyle = colors.back;
  context.fillRect(0, AXIS, width, lanesTop - AXIS);
  for (const bar of faultBars) {
    const until = bar.until ?? fullRange.until;
    if (until < view.from || bar.from > view.until) continue;
    const x0 = Math.max(GUTTER, xOf(bar.from));
    const x1 = Math.max(x0 + 3, Math.min(width, xOf(until)));
    const y = AXIS + bar.row * FAULT_ROW;
    context.fillStyle = colors.fault;
    context.globalAlpha = 0.4;
    context.fillRect(x0, y + 1, x1 - x0, FAULT_ROW - 2);
    context.globalAlpha = 1;
    context.fillStyle = colors.text;
    // A short bar has its label to the right, up to the next bar.
    const isShort = x1 - x0 < 90;
    const end = isShort ? Math.min(width, xOf(bar.next)) : x1;
    const begin = isShort ? x1 : x0;
    drawClippedText(bar.text, begin + 4, y + FAULT_ROW / 2, end - begin - 8);
  }
  if (faultRows > 0) {
    context.fillStyle = colors.back;
    context.fillRect(0, AXIS, GUTTER, lanesTop - AXIS);
    context.fillStyle = colors.fault;
    context.fillText("faults", 10, AXIS + FAULT_ROW / 2);
  }
}

const STEPS_S = [10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 14400, 43200, 86400];

function tickInterval(minimum) {
  for (let ten = 1; ten <= 1e6; ten *= 10) {
    const fitting = [1, 2, 5].find((it) => it * ten >= minimum);
    if (fitting !== undefined) return fitting * ten;
  }
  const fitting = STEPS_S.find((it) => it * 1e6 >= minimum);
  return fitting === undefined ? Math.ceil(minimum / 864e8) * 864e8 : fitting * 1e6;
}

function tickLabel(time) {
  if (time >= 6e7 && time % 6e7 === 0) return `${time / 6e7}m`;
  return `${Number((time / 1e6).toFixed(6))}s`;
}

function drawAxis() {
  context.fillStyle = colors.band;
  context.fillRect(0, 0, width, AXIS);
  const every = tickInterval(((view.until - view.from) * 90) / (width - GUTTER));
  for (let at = Math.ceil(view.from / every) * every; at <= view.until; at += every) {
    const x = xOf(at);
    context.strokeStyle = colors.line;
    context.lineWidth = 1;
    context.beginPath();
    line(x, AXIS - 6, x, height);
    context.stroke();
    context.fillStyle = colors.faint;
    context.fillText(tickLabel(at), x + 4, AXIS / 2);
  }
  context.fillStyle = colors.band;
  context.fillRect(0, 0, GUTTER, AXIS);
}

function drawLanes() {
  blocks.forEach((block, nth) => {
    if (nth % 2 === 1) {
      context.fillStyle = colors.band;
      context.fillRect(0, lanesTop + block.top - view.scroll, width, block.bottom - block.top);
    }
  });
  context.strokeStyle = colors.line;
  context.lineWidth = 1;
  context.beginPath();
  lanes.forEach((_, lane) => {
    const y = Math.round(yOf(lane)) + 0.5;
    if (y > lanesTop && y < height) line(GUTTER, y, width, y);
  });
  context.stroke();
}

function drawLabels() {
  for (const [nth, block] of blocks.entries()) {
    const y = lanesTop + block.top - view.scroll;
    context.fillStyle = nth % 2 === 1 ? colors.band : colors.back;
    context.fillRect(0, y, GUTTER, block.bottom - block.top);
    if (block.bottom === block.top) continue;
    const isFolded = folded.has(block.host);
    const sign = block.nActors === 0 ? " " : isFolded ? "▸" : "▾";
    context.fillStyle = colors.text;
    context.font = `bold ${FONT}`;
    context.fillText(`${sign} ${laneName(block.lane)}`, 8, y + BAND / 2 + 2);
    context.font = FONT;
    if (isFolded) {
      context.fillStyle = colors.faint;
      context.fillText(`${block.nActors} actors`, GUTTER - 62, y + BAND / 2 + 2);
    }
  }
  context.fillStyle = colors.faint;
  lanes.forEach(([host, actor], lane) => {
    if (actor === null || folded.has(host)) return;
    const y = yOf(lane);
    if (y > lanesTop && y < height + actorRow) drawClippedText(actor, 24, y, GUTTER - 30);
  });
}

const FONT = "12px system-ui, sans-serif";

function draw() {
  context.font = FONT;
  context.textBaseline = "middle";
  context.fillStyle = colors.back;
  context.fillRect(0, 0, width, height);
  drawLanes();
  drawAxis();
  context.fillStyle = colors.text;
  drawBars();
  drawMessages();
  drawEvents();
  drawLabels();
  drawFaultRows();
  context.fillStyle = colors.band;
  context.fillRect(0, 0, GUTTER, AXIS);
}

// --- overview

function drawOverview() {
  const overviewContext = overview.getContext("2d");
  const [w, h] = [overview.clientWidth, overview.clientHeight];
  const xAt = (time) => GUTTER + ((time - fullRange.from) / (fullRange.until - fullRange.from)) * (w - GUTTER);
  overviewContext.clearRect(0, 0, w, h);
  overviewContext.fillStyle = colors.fault;
  overviewContext.globalAlpha = 0.3;
  for (const bar of faultBars) {
    const x = xAt(bar.from);
    overviewContext.fillRect(x, 0, Math.max(2, xAt(bar.until ?? fullRange.until) - x), h);
  }
  overviewContext.globalAlpha = 1;
  const counts = new Uint32Array(Math.max(1, Math.ceil((w - GUTTER) / 2)));
  for (const time of messages.sent) counts[Math.floor((xAt(time) - GUTTER) / 2)] += 1;
  for (const time of events.at) counts[Math.floor((xAt(time) - GUTTER) / 2)] += 1;
  const max = Math.log1p(counts.reduce((a, b) => Math.max(a, b), 1));
  overviewContext.fillStyle = colors.off;
  counts.forEach((count, nth) => {
    const barHeight = (Math.log1p(count) / max) * (h - 8);
    overviewContext.fillRect(GUTTER + nth * 2, h - barHeight, 2, barHeight);
  });
  overviewContext.fillStyle = colors.bad;
  events.kind.forEach((kind, nth) => {
    if (kind === VIOLATION) overviewContext.fillRect(xAt(events.at[nth]) - 1, 0, 3, h);
  });
  overviewContext.strokeStyle = colors.chosen;
  overviewContext.lineWidth = 2;
  const x = xAt(view.from);
  overviewContext.strokeRect(x + 1, 1, Math.max(4, xAt(view.until) - x - 2), h - 2);
  overviewContext.fillStyle = colors.faint;
  overviewContext.font = FONT;
  overviewContext.fillText(`${tickLabel(Math.round(view.from))} to ${tickLabel(Math.round(view.until))}`, 10, h / 2 + 4);
}
