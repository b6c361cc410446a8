// charts: counters and gauges over virtual time, as drawn lines over one axis of time.
//
// Every line has a colour and dashes of its own.  A click shows that moment in the diagram.

const FRAME = { left: 58, right: 14, top: 14, bottom: 24, height: 190 };
const POINTS = 140;     // across a chart
const LINES_MOST = 8;   // members with a line each; of more, the sum and the largest
const axis = makeAxis();
const charts = [];

// ---- values -------------------------------------------------------------------------------------

function seriesOf(metric) {
  const number = run.samples.metrics.findIndex((one) => one.name === metric);
  return run.samples.members.map(({ name, series }) => ({ name, values: series[number] }));
}

// The place of the last sample that is not later.
function sampleAt(time) {
  return Math.max(0, firstFrom(run.samples.times, (one) => one, time + 1) - 1);
}

// Edges of pieces that are equally wide on the axis.
function edgesOf(count) {
  return Array.from({ length: count + 1 }, (_, at) => axis.toTime(axis.height * at / count));
}

// What a counter had come to, between two samples in proportion.
function countAt(values, time) {
  const times = run.samples.times, at = sampleAt(time);
  const before = values[at] || 0, after = values[at + 1] ?? before;
  const part = (time - times[at]) / (times[at + 1] - times[at] || 1);
  return before + (after - before) * Math.max(0, Math.min(1, part));
}

// How much a counter grew in each piece, by the second, its neighbours counted in: single messages
// would look like needles.
function rateOf(values, edges) {
  const counts = edges.map((edge) => countAt(values, edge));
  const points = [];
  for (let at = 1; at < edges.length; at++) {
    const first = Math.max(0, at - 2), last = Math.min(edges.length - 1, at + 1);
    const seconds = (edges[last] - edges[first]) / NS.s;
    const grown = Math.max(0, counts[last] - counts[first]);
    points.push([(edges[at] + edges[at - 1]) / 2, grown / seconds]);
  }
  return points;
}

// The largest value of a gauge in each piece.
function gaugeOf(values, edges) {
  const points = [];
  for (let at = 1; at < edges.length; at++) {
    let most = null;
    for (let place = sampleAt(edges[at - 1]); place <= sampleAt(edges[at]); place++) {
      const value = values[place];
      if (value !== null && value !== undefined) most = Math.max(most ?? 0, value);
    }
    points.push([(edges[at] + edges[at - 1]) / 2, most]);
  }
  return points;
}

function lineOf(name, points, place) {
  return { name, points, tone: MEMBER_COLOURS[place % 8], dash: MEMBER_DASHES[place % 8] };
}

// A line each, or of many members the largest and the mean.
function memberLines(list, pointsOf) {
  const lines = list.map(({ name, values }, place) => lineOf(name, pointsOf(values), place));
  if (lines.length <= LINES_MOST) return lines;
  const all = lines.map((line) => line.points);
  const joined = (join) => all[0].map(([time], at) => [time,
    join(all.map((points) => points[at][1] || 0))]);
  return [lineOf("largest", joined((values) => Math.max(...values)), 1),
    lineOf("mean", joined((values) => values.reduce((a, b) => a + b, 0) / values.length), 0)];
}

function delayLines() {
  const edges = edgesOf(POINTS / 2);
  const pieces = edges.slice(1).map(() => []);
  for (const { time, delay } of deliveries.list) {
    const at = firstFrom(edges, (edge) => edge, time) - 1;
    pieces[Math.max(0, Math.min(at, pieces.length - 1))].push(delay);
  }
  for (const piece of pieces) piece.sort((a, b) => a - b);
  return [[0.99, "99 %", 3], [0.9, "90 %", 1], [0.5, "median", 0]].map(([part, name, place]) =>
    lineOf(name, pieces.map((piece, at) => [(edges[at] + edges[at + 1]) / 2,
      piece.length ? percentile(piece, part) : null]), place));
}

// ---- one chart ----------------------------------------------------------------------------------

// `lines()` are computed when it is drawn; `unit(value)` is the text of a value.
function chart(title, note, options) {
  const box = element("section", options.wide ? "card chart wide" : "card chart");
  const head = element("div", "head");
  head.append(element("h3", "", title), element("span", "quiet", note));
  const picture = element("div");
  const key = element("div", "key");
  const box_tip = element("div", "tip");
  box_tip.hidden = true;
  box.append(head, picture, key, box_tip);
  byId("charts").append(box);
  charts.push({ box, picture, key, tip: box_tip, ...options });
}

function scaleY(lines, log) {
  let most = 0, least = Infinity;
  for (const line of lines) {
    for (const [, value] of line.points) {
      if (value === null) continue;
      most = Math.max(most, value);
      if (value > 0) least = Math.min(least, value);
    }
  }
  const room = FRAME.height - FRAME.top - FRAME.bottom;
  if (log && most > 0) {
    const low = 10 ** Math.floor(Math.log10(least));
    const high = 10 ** Math.ceil(Math.log10(most * 1.01));
    const ticks = [];
    for (let tick = low; tick <= high * 1.01; tick *= 10) ticks.push(tick);
    return { ticks, y: (value) => FRAME.height - FRAME.bottom
      - room * Math.log(Math.max(value, low) / low) / Math.log(high / low) };
  }
  const step = niceStep((most || 1) / 4), ticks = [];
  for (let tick = 0; tick < (most || 1) + step; tick += step) ticks.push(tick);
  return { ticks, y: (value) => FRAME.height - FRAME.bottom - room * value / ticks.at(-1) };
}

function drawGrid(svg, width, { ticks, y }, unit, x) {
  for (const tick of ticks) {
    const line = `M${FRAME.left} ${y(tick)}H${width - FRAME.right}`;
    svg.append(drawn("path", { class: "grid", d: line }));
    const text = drawn("text", { x: FRAME.left - 8, y: y(tick) + 4, "text-anchor": "end" });
    text.textContent = unit(tick);
    svg.append(text);
  }
  timeAxis(svg, width, x, FRAME.height);
}

// Times that are round where the axis goes on evenly; where it skips a quiet time there is a gap.
function timeAxis(svg, width, x, height) {
  const bottom = height - FRAME.bottom;
  const perPx = axis.height / (width - FRAME.left - FRAME.right);
  const step = niceStep(perPx * 90);
  let last = -100, start = 0;
  for (const gap of [...axis.quiet, { from: run.now, to: Infinity }]) {
    const first = Math.ceil(start / step) * step;
    const ticks = [];
    for (let tick = first; tick <= gap.from; tick += step) ticks.push(tick);
    if (!ticks.length) ticks.push(start);
    for (const tick of ticks) {
      if (x(tick) - last < 74 || x(tick) > width - 26) continue;
      last = x(tick);
      svg.append(drawn("path", { class: "grid", d: `M${last} ${bottom}v4` }));
      const text = drawn("text", { x: last, y: height - 7, "text-anchor": "middle" });
      text.textContent = timeText(tick, tick === start && start ? step / 10 : step);
      svg.append(text);
    }
    if (gap.to < Infinity) skipped(svg, x(gap.from), x(gap.to), bottom);
    start = gap.to;
  }
  for (const mark of marks) {
    if (!["toggle", "kill", "pause", "cut", "partition", "heal"].includes(mark.kind)) continue;
    const at = drawn("path", { class: "event", d: `M${x(mark.time)} 4V${height - FRAME.bottom}` });
    at.style.stroke = mark.kind === "kill" ? "var(--bad)" : "";
    svg.append(at);
  }
}

function skipped(svg, from, to, bottom) {
  svg.append(drawn("rect", { class: "skipped", x: from, y: FRAME.top, width: Math.max(1, to - from),
    height: bottom - FRAME.top }));
}

function pathOf(points, x, y) {
  let path = "", down = false;
  for (const [at, [time, value]] of points.entries()) {
    if (value !== null) {
      path += `${down ? "L" : "M"}${x(time).toFixed(1)} ${y(value).toFixed(1)}`;
      const alone = !down && (points[at + 1]?.[1] ?? null) === null;
      if (alone) path += "m-2 0a2 2 0 1 0 4 0a2 2 0 1 0 -4 0";
    }
    down = value !== null;
  }
  return path;
}

function drawLines(svg, one, lines, x, y) {
  for (const line of lines) {
    svg.append(drawn("path", { d: pathOf(line.points, x, y), fill: "none", "stroke-width": 1.8,
      stroke: `var(--${line.tone})`, "stroke-dasharray": line.dash, "stroke-linejoin": "round",
      "stroke-linecap": line.dash ? "butt" : "round" }));
  }
  one.key.replaceChildren(...lines.map((line) => {
    const item = element("span");
    item.append(lineSample(line.tone, line.dash, 2), line.name);
    return item;
  }));
}

function drawChart(one) {
  const width = one.picture.clientWidth;
  if (width < 60) return;
  const x = (time) => FRAME.left + (width - FRAME.left - FRAME.right) * axis.toHeight(time)
    / axis.height;
  const height = one.height ? one.height() : FRAME.height;
  const svg = drawn("svg", { viewBox: `0 0 ${width} ${height}`, height });
  one.picture.replaceChildren(svg);
  if (one.draw) {
    one.draw(svg, width, x);
    return hover(one, svg, width, x, [], height);
  }
  const lines = one.lines(edgesOf(POINTS));
  const scale = scaleY(lines, one.log);
  drawGrid(svg, width, scale, one.unit, x);
  drawLines(svg, one, lines, x, scale.y);
  hover(one, svg, width, x, lines, height);
}

// ---- pointing -----------------------------------------------------------------------------------

function valueNear(points, time) {
  let best = null;
  for (const point of points) {
    if (!best || Math.abs(point[0] - time) < Math.abs(best[0] - time)) best = point;
  }
  return best ? best[1] : null;
}

function hover(one, svg, width, x, lines, height) {
  const hair = drawn("path", { class: "hair", d: "" });
  svg.append(hair);
  const timeAt = (event) => {
    const px = event.clientX - svg.getBoundingClientRect().left;
    const part = (px - FRAME.left) / (width - FRAME.left - FRAME.right);
    return axis.toTime(Math.max(0, Math.min(1, part)) * axis.height);
  };
  svg.addEventListener("pointermove", (event) => {
    const at = timeAt(event);
    hair.setAttribute("d", `M${x(at)} ${FRAME.top}V${height - FRAME.bottom}`);
    const texts = lines.map((line) => {
      const value = valueNear(line.points, at);
      return value === null ? null : `${line.name} ${one.unit(value)}`;
    }).filter(Boolean);
    one.tip.hidden = false;
    one.tip.textContent = [timeText(at), ...texts].join("  \u00b7  ");
    const left = x(at) + 24;
    one.tip.style.left = `${Math.min(left, Math.max(8, width - one.tip.offsetWidth))}px`;
    one.tip.style.top = "44px";
  });
  svg.addEventListener("pointerleave", () => {
    hair.setAttribute("d", "");
    one.tip.hidden = true;
  });
  svg.addEventListener("click", (event) => {
    showTime(timeAt(event));
    canvas.scrollIntoView({ block: "nearest" });
  });
}

// ---- views --------------------------------------------------------------------------------------

const BAR = run.members.length > 16 ? 16 : 26; // px of a member's line

// Pieces of time of each member, by the view it was in.
function viewPieces() {
  const pieces = run.members.map(() => []);
  const place = new Map(run.members.map((member, at) => [run.lanes.indexOf(member.name), at]));
  for (const mark of marks) {
    const own = pieces[place.get(mark.lane)];
    if (!own || !["view", "kill", "end"].includes(mark.kind)) continue;
    if (own.length) own.at(-1).to ??= mark.time;
    if (mark.kind === "view") {
      own.push({ from: mark.time, to: null, id: mark.label, text: mark.text });
    }
  }
  return pieces;
}

function drawViews(svg, width, x) {
  const pieces = viewPieces(), ids = [];
  for (const own of pieces) for (const { id } of own) if (!ids.includes(id)) ids.push(id);
  timeAxis(svg, width, x, viewsHeight());
  for (const [at, own] of pieces.entries()) {
    const top = FRAME.top + at * BAR;
    const name = drawn("text", { x: FRAME.left - 8, y: top + BAR / 2 + 1,
      "text-anchor": "end" });
    const text = run.members[at].name;
    name.textContent = text.length > 8 ? `\u2026${text.slice(-7)}` : text;
    svg.append(name);
    for (const piece of own) drawPiece(svg, piece, top, x, ids.indexOf(piece.id));
  }
  for (const mark of marks) {
    const at = run.members.findIndex((member) => run.lanes.indexOf(member.name) === mark.lane);
    if (at < 0 || !["toggle", "kill", "pause", "resume", "warning"].includes(mark.kind)) continue;
    const sign = glyph(mark.kind);
    sign.setAttribute("x", x(mark.time) - 7);
    sign.setAttribute("y", FRAME.top + at * BAR + (BAR - 20) / 2);
    sign.setAttribute("width", 14);
    sign.setAttribute("height", 14);
    svg.append(sign);
  }
}

function drawPiece(svg, piece, top, x, number) {
  const from = x(piece.from), to = x(piece.to ?? run.now);
  const tone = MEMBER_COLOURS[number % 8];
  const bar = drawn("rect", { x: from, y: top, width: Math.max(1.5, to - from - 1), height: BAR - 6,
    rx: 3, fill: `var(--${tone})`, "fill-opacity": 0.2 + 0.1 * (number % 2),
    stroke: `var(--${tone})` });
  const title = drawn("title", {});
  title.textContent = piece.text;
  bar.append(title);
  svg.append(bar);
  if (to - from < piece.id.length * 7 + 10) return;
  const text = drawn("text", { x: from + 6, y: top + BAR / 2 + 1, class: "bar-text" });
  text.textContent = piece.id;
  svg.append(text);
}

function viewsHeight() { return FRAME.top + FRAME.bottom + BAR * Math.max(1, run.members.length); }

// ---- all of them --------------------------------------------------------------------------------

function fillLines(edges) {
  const bounds = seriesOf("bound");
  return memberLines(seriesOf("window").map((one, place) => ({ name: one.name,
    values: one.values.map((value, at) => {
      const bound = bounds[place].values[at];
      return value === null || !bound ? null : 100 * value / bound;
    }) })), (values) => gaugeOf(values, edges));
}

function chartProblem(name, problem) {
  const box = element("section", "card chart");
  box.append(element("h3", "", name), element("p", "problem", problem));
  byId("charts").append(box);
}

// Of an attribute that was named when the sim was made.
function askedChart({ name, counter, asked }) {
  if (asked.problem) return chartProblem(name, asked.problem);
  const unit = asked.unit === "ns" ? durationText : asked.unit === "bytes" ? bytesText : countText;
  const note = `${asked.doc}${counter ? " Per second." : ""}`;
  chart(name, note, { unit: counter ? (value) => `${unit(value)}/s` : unit,
    lines: (edges) => memberLines(seriesOf(name),
      (values) => (counter ? rateOf : gaugeOf)(values, edges)) });
}

function showCharts() {
  if (!run.watched) {
    const box = element("section", "card chart wide");
    box.append(element("p", "empty", "Nobody watched this run: neap.sim { report = true } samples "
      + "counters and windows, and changes nothing in the run."));
    byId("charts").append(box);
    return;
  }
  const perSecond = (value) => `${countText(value)}/s`;
  chart("Delivered", "messages per second, at each member", { unit: perSecond,
    lines: (edges) => memberLines(seriesOf("delivered"), (values) => rateOf(values, edges)) });
  chart("Sent", "messages per second, by each member", { unit: perSecond,
    lines: (edges) => memberLines(seriesOf("sent"), (values) => rateOf(values, edges)) });
  const whole = !run.log_full && !run.left_off;
  chart("Delay", `from leaving the sender to the application${whole ? "" : ", of packets above"}`,
    { unit: durationText, log: true, lines: delayLines });
  chart("Window", "of what a sender may keep until all have it, used",
    { unit: (value) => `${Number(value.toPrecision(2))} %`, lines: fillLines });
  chart("Repair: sent again", "messages per second, by each member", { unit: perSecond,
    lines: (edges) => memberLines(seriesOf("again"), (values) => rateOf(values, edges)) });
  chart("Repair: requests", "per second, by each member", { unit: perSecond,
    lines: (edges) => memberLines(seriesOf("asked"), (values) => rateOf(values, edges)) });
  for (const metric of run.samples.metrics) if (metric.asked) askedChart(metric);
  chart("Views", "who believed to be in which view", { wide: true, draw: drawViews,
    height: viewsHeight });
  drawCharts();
}

function drawCharts() {
  for (const one of charts) drawChart(one);
}
