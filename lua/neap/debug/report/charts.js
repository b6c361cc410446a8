// SVG charts of metrics and views over virtual time. They share one time axis, except for those of
// recent_samples.js, and clicking a chart scrolls the space-time diagram to that time.
//
// The axis is divided into buckets of equal width. A line has one [time, value] point per bucket,
// with a null value where there is no data.

const MIN_LEFT = 58; // The left margin grows from this many pixels to fit the widest axis label.
const VIEW_LABEL_WIDTH = 36; // In pixels.
const FRAME = { left: MIN_LEFT, right: 14, top: 14, bottom: 24, height: 190 };
const BUCKETS = 140; // Number of time intervals, and thus of points per line, in a chart.
const MAX_LINES = 8; // With more members than this, charts show only the maximum and the mean.
const OUTLIER_RATIO = 10; // A linear axis would leave lower values a tenth of its height.
const MAX_LOG_RANGE = 1e7; // Lower values, such as rounding errors, are drawn at the bottom.
const MAX_LOG_TICKS = 6;
const axis = chartScale();
const charts = [];
const RUN_TIME = { axis, parent: "charts", drawAxis: drawTimeAxis, text: timeText };

// ---- Series -------------------------------------------------------------------------------------

function seriesOf(metric) {
  const number = run.samples.metrics.findIndex(({ name }) => name === metric);
  return run.samples.members.map(({ name, series }) => ({ name, values: series[number] }));
}

// Returns the index of the last sample at or before `time`, or 0 if there is none.
function sampleAt(time) {
  return Math.max(0, lowerBound(run.samples.times, (sampleTime) => sampleTime, time + 1) - 1);
}

// Divides the time axis into `count` buckets of equal width on screen. Returns their boundaries.
function bucketEdges(count) {
  return Array.from({ length: count + 1 }, (_, i) => axis.toTime(axis.height * i / count));
}

// Returns a counter's value at `time`, interpolated linearly between samples.
function countAt(values, time) {
  const times = run.samples.times, i = sampleAt(time);
  const previous = values[i] || 0, after = values[i + 1] ?? previous;
  const fraction = (time - times[i]) / (times[i + 1] - times[i] || 1);
  return previous + (after - previous) * Math.max(0, Math.min(1, fraction));
}

// Returns a counter's rate per second in each bucket. The rate is averaged over three buckets, so
// that single messages do not appear as spikes.
function rateOf(values, edges) {
  const counts = edges.map((edge) => countAt(values, edge));
  const points = [];
  for (let i = 1; i < edges.length; i++) {
    const first = Math.max(0, i - 2), last = Math.min(edges.length - 1, i + 1);
    const seconds = (edges[last] - edges[first]) / NS.s;
    const increase = Math.max(0, counts[last] - counts[first]);
    points.push([(edges[i] + edges[i - 1]) / 2, increase / seconds]);
  }
  return points;
}

// Returns the maximum of a gauge in each time interval. `edges` are the interval boundaries.
function gaugeOf(values, edges) {
  const points = [];
  for (let i = 1; i < edges.length; i++) {
    let max = null;
    for (let index = sampleAt(edges[i - 1]); index <= sampleAt(edges[i]); index++) {
      const value = values[index];
      if (value !== null && value !== undefined) max = Math.max(max ?? 0, value);
    }
    points.push([(edges[i] + edges[i - 1]) / 2, max]);
  }
  return points;
}

function lineOf(name, points, index) {
  return { name, points, colour: MEMBER_COLOURS[index % 8], dash: MEMBER_DASHES[index % 8] };
}

// Returns one chart line per member or, for a large group, lines for the maximum and the mean.
function memberLines(list, pointsOf) {
  const lines = list.map(({ name, values }, index) => lineOf(name, pointsOf(values), index));
  if (lines.length <= MAX_LINES) return lines;
  const all = lines.map((line) => line.points);
  const joined = (join) => all[0].map(([time], i) => [time,
    join(all.map((points) => points[i][1] || 0))]);
  return [lineOf("max", joined((values) => Math.max(...values)), 1),
    lineOf("mean", joined((values) => values.reduce((a, b) => a + b, 0) / values.length), 0)];
}

// Returns chart lines for the median, p90 and p99 of the delivery latency.
function latencyLines() {
  const edges = bucketEdges(BUCKETS / 2);
  const spans = edges.slice(1).map(() => []);
  for (const { time, delay } of deliveries.list) {
    const i = lowerBound(edges, (edge) => edge, time) - 1;
    spans[Math.max(0, Math.min(i, spans.length - 1))].push(delay);
  }
  for (const span of spans) span.sort((a, b) => a - b);
  return [[0.99, "p99", 3], [0.9, "p90", 1], [0.5, "median", 0]].map(([fraction, name, index]) =>
    lineOf(name, spans.map((span, i) => [(edges[i] + edges[i + 1]) / 2,
      span.length ? percentile(span, fraction) : null]), index));
}

// ---- Drawing ------------------------------------------------------------------------------------

// Adds an empty chart for drawCharts to fill. Options:
//   lines(edges)          returns the lines for the given bucket boundaries
//   unit(value)           formats a value
//   log, wide             always use a logarithmic y axis; use the full page width
//   draw(svg, width, x)   draws custom content instead of lines, height() pixels high
//   time                  another time axis and place on the page than RUN_TIME
function addChart(title, note, options) {
  const box = element("section", options.wide ? "card chart wide" : "card chart");
  const heading = element("div", "head");
  heading.append(element("h3", "", title), element("span", "muted", note));
  const picture = element("div");
  const legend = element("div", "legend");
  const tooltip = element("div", "tip");
  tooltip.hidden = true;
  box.append(heading, picture, legend, tooltip);
  const chart = { box, picture, legend, tip: tooltip, time: RUN_TIME, ...options };
  byId(chart.time.parent).append(box);
  charts.push(chart);
}

// Returns a logarithmic y axis from `min` to `max`. With `hasZero`, its lowest tick stands for 0.
function logScaleY(min, max, hasZero) {
  const low = Math.floor(Math.log10(min)), decades = Math.ceil(Math.log10(max * 1.01)) - low;
  const step = Math.ceil(decades / (MAX_LOG_TICKS - 1));
  const ticks = Array.from({ length: Math.ceil(decades / step) + 1 },
    (_, i) => 10 ** (low + i * step));
  if (hasZero) ticks.unshift(0);
  const bottom = FRAME.height - FRAME.bottom, spacing = (bottom - FRAME.top) / (ticks.length - 1);
  const position = (value) => Math.max(0, Math.log10(value) - low) / step + (hasZero ? 1 : 0);
  return { log: true, ticks, y: (value) => bottom - (value > 0 ? spacing * position(value) : 0) };
}

// Returns the ticks of a y axis that fits the lines, and a function from values to pixels. The axis
// is logarithmic if `log` is set, or if a peak would flatten most of the values.
function scaleY(lines, log) {
  const values = lines.flatMap((line) => line.points.map(([, value]) => value));
  const positive = values.filter((value) => value > 0).sort((a, b) => a - b);
  const max = positive.at(-1) ?? 0;
  if (max > 0 && (log || max > OUTLIER_RATIO * percentile(positive, 0.5))) {
    return logScaleY(Math.max(positive[0], max / MAX_LOG_RANGE), max, values.includes(0));
  }
  const space = FRAME.height - FRAME.top - FRAME.bottom;
  const step = niceStep((max || 1) / 4), ticks = [];
  for (let tick = 0; tick < (max || 1) + step; tick += step) ticks.push(tick);
  return { ticks, y: (value) => FRAME.height - FRAME.bottom - space * value / ticks.at(-1) };
}

function drawGrid(svg, width, { ticks, y }, { unit, time }, x) {
  for (const tick of ticks) {
    if (tick % 1 && unit(tick) === unit(Math.round(tick))) continue; // Such as half a byte.
    const line = `M${FRAME.left} ${y(tick)}H${width - FRAME.right}`;
    svg.append(svgNode("path", { class: "grid", d: line }));
    const text = svgNode("text", { x: FRAME.left - 8, y: y(tick) + 4, "text-anchor": "end" });
    text.textContent = unit(tick);
    svg.append(text);
  }
  time.drawAxis(svg, width, x, FRAME.height);
}

// Draws a chart's time axis: the ticks, a band for each idle period, and a vertical line at each
// injected fault or change of retransmission mode.
function drawTimeAxis(svg, width, x, height) {
  const bottom = height - FRAME.bottom;
  const perPx = axis.height / (width - FRAME.left - FRAME.right);
  const step = niceStep(perPx * 90);
  let last = -100, start = 0;
  for (const gap of [...axis.idle, { from: run.now, to: Infinity }]) {
    const first = Math.ceil(start / step) * step;
    const ticks = [];
    for (let tick = first; tick <= gap.from; tick += step) ticks.push(tick);
    if (!ticks.length) ticks.push(start);
    for (const tick of ticks) {
      if (x(tick) - last < 74 || x(tick) > width - 26) continue;
      last = x(tick);
      svg.append(svgNode("path", { class: "grid", d: `M${last} ${bottom}v4` }));
      const text = svgNode("text", { x: last, y: height - 7, "text-anchor": "middle" });
      text.textContent = tickText(tick, tick === start && start ? step / 10 : step);
      svg.append(text);
    }
    if (gap.to < Infinity) drawIdleBand(svg, x(gap.from), x(gap.to), bottom);
    start = gap.to;
  }
  for (const mark of marks) {
    if (!/^(toggle|kill|pause|cut|(re)?partition|heal)$/.test(mark.kind)) continue;
    const line = svgNode("path", { class: "event", d: `M${x(mark.time)} ${FRAME.top}V${bottom}` });
    line.style.stroke = mark.kind === "kill" ? "var(--bad)" : "";
    svg.append(line);
  }
  const views = marks.filter((mark) => mark.kind === "view");
  drawViewMarks(svg, views.map((mark) => x(mark.time)), bottom);
}

// Marks the changes of view at the given x positions. Those that are close together share a label.
// `taken` has the positions of other labels.
function drawViewMarks(svg, positions, bottom, taken = []) {
  for (const at of new Set(positions.map(Math.round).sort((a, b) => a - b))) {
    svg.append(svgNode("path", { class: "view-mark", d: `M${at} ${FRAME.top}V${bottom}` }));
    const centre = Math.max(at, FRAME.left + VIEW_LABEL_WIDTH / 3); // Clear of the axis labels.
    if (taken.some((other) => Math.abs(centre - other) < VIEW_LABEL_WIDTH)) continue;
    taken.push(centre);
    const text = svgNode("text", { x: centre, y: FRAME.top - 2, "text-anchor": "middle" });
    text.textContent = "view";
    svg.append(text);
  }
}

function drawIdleBand(svg, from, to, bottom) {
  svg.append(svgNode("rect", { class: "idle", x: from, y: FRAME.top,
    width: Math.max(1, to - from), height: bottom - FRAME.top }));
}

// Returns SVG path data for a line. A null value breaks it; an isolated point becomes a circle.
function pathOf(points, x, y) {
  let path = "", down = false;
  for (const [i, [time, value]] of points.entries()) {
    if (value !== null) {
      path += `${down ? "L" : "M"}${x(time).toFixed(1)} ${y(value).toFixed(1)}`;
      const alone = !down && (points[i + 1]?.[1] ?? null) === null;
      if (alone) path += "m-2 0a2 2 0 1 0 4 0a2 2 0 1 0 -4 0";
    }
    down = value !== null;
  }
  return path;
}

function drawLines(svg, chart, lines, x, y) {
  for (const line of lines) {
    svg.append(svgNode("path", { d: pathOf(line.points, x, y), fill: "none", "stroke-width": 1.8,
      stroke: `var(--${line.colour})`, "stroke-dasharray": line.dash, "stroke-linejoin": "round",
      "stroke-linecap": line.dash ? "butt" : "round" }));
  }
  chart.legend.replaceChildren(...lines.map((line) => {
    const item = element("span");
    item.append(lineSample(line.colour, line.dash, 2), line.name);
    return item;
  }));
}

function drawChart(chart) {
  const width = chart.picture.clientWidth;
  if (width < 60) return;
  const { axis } = chart.time;
  const x = (time) => FRAME.left + (width - FRAME.left - FRAME.right) * axis.toHeight(time)
    / axis.height;
  const height = chart.height ? chart.height() : FRAME.height;
  const svg = svgNode("svg", { viewBox: `0 0 ${width} ${height}`, height });
  chart.picture.replaceChildren(svg);
  if (chart.draw) {
    chart.draw(svg, width, x);
    return addPointerHandlers(chart, svg, width, x, [], height);
  }
  const lines = chart.lines(bucketEdges(BUCKETS));
  const scale = scaleY(lines, chart.log);
  drawGrid(svg, width, scale, chart, x);
  drawLines(svg, chart, lines, x, scale.y);
  if (scale.log) chart.legend.append(element("span", "muted", "logarithmic scale"));
  addPointerHandlers(chart, svg, width, x, lines, height);
}

// ---- Tooltips -----------------------------------------------------------------------------------

function valueNear(points, time) {
  let best = null;
  for (const point of points) {
    if (!best || Math.abs(point[0] - time) < Math.abs(best[0] - time)) best = point;
  }
  return best ? best[1] : null;
}

function addPointerHandlers(chart, svg, width, x, lines, height) {
  const cursor = svgNode("path", { class: "cursor", d: "" });
  svg.append(cursor);
  const { axis } = chart.time;
  const timeAt = (event) => {
    const px = event.clientX - svg.getBoundingClientRect().left;
    const fraction = (px - FRAME.left) / (width - FRAME.left - FRAME.right);
    return axis.toTime(Math.max(0, Math.min(1, fraction)) * axis.height);
  };
  svg.addEventListener("pointermove", (event) => {
    const time = timeAt(event);
    cursor.setAttribute("d", `M${x(time)} ${FRAME.top}V${height - FRAME.bottom}`);
    const texts = lines.map((line) => {
      const value = valueNear(line.points, time);
      return value === null ? null : `${line.name} ${chart.unit(value)}`;
    }).filter(Boolean);
    chart.tip.hidden = false;
    chart.tip.textContent = [chart.time.text(time), ...texts].join("  \u00b7  ");
    const left = x(time) + 24;
    chart.tip.style.left = `${Math.min(left, Math.max(8, width - chart.tip.offsetWidth))}px`;
    chart.tip.style.top = "44px";
  });
  svg.addEventListener("pointerleave", () => {
    cursor.setAttribute("d", "");
    chart.tip.hidden = true;
  });
  if (chart.time !== RUN_TIME) return;
  svg.addEventListener("click", (event) => {
    showTime(timeAt(event));
    canvas.scrollIntoView({ block: "nearest" });
  });
}

// ---- Views --------------------------------------------------------------------------------------

const BAR = run.members.length > 16 ? 16 : 26; // Height of a member's row, in pixels.

// Returns, for each member, the periods that it spent in each view, or in each role of a term.
// `to` is null if ongoing.
function viewSpans() {
  const spans = run.members.map(() => []);
  const index = new Map(run.members.map((member, i) => [run.lanes.indexOf(member.name), i]));
  for (const mark of marks) {
    const views = spans[index.get(mark.lane)];
    if (!views || !["view", "term", "kill", "end"].includes(mark.kind)) continue;
    if (views.length) views.at(-1).to ??= mark.time;
    if (mark.kind === "view" || mark.kind === "term") {
      const text = mark.kind === "term" ? describeMark(mark) : mark.text;
      views.push({ from: mark.time, to: null, id: mark.label, text });
    }
  }
  return spans;
}

function drawViews(svg, width, x) {
  const spans = viewSpans(), ids = [];
  for (const views of spans) for (const { id } of views) if (!ids.includes(id)) ids.push(id);
  drawTimeAxis(svg, width, x, viewsHeight());
  for (const [i, views] of spans.entries()) {
    const top = FRAME.top + i * BAR;
    const name = svgNode("text", { x: FRAME.left - 8, y: top + BAR / 2 + 1,
      "text-anchor": "end" });
    const text = run.members[i].name;
    name.textContent = text.length > 12 ? `\u2026${text.slice(-11)}` : text;
    svg.append(name);
    for (const span of views) drawViewSpan(svg, span, top, x, ids.indexOf(span.id));
  }
  for (const mark of marks) {
    const i = run.members.findIndex((member) => run.lanes.indexOf(member.name) === mark.lane);
    if (i < 0 || !["toggle", "kill", "pause", "resume", "warning"].includes(mark.kind)) continue;
    const icon = glyph(mark.kind);
    icon.setAttribute("x", x(mark.time) - 7);
    icon.setAttribute("y", FRAME.top + i * BAR + (BAR - 20) / 2);
    icon.setAttribute("width", 14);
    icon.setAttribute("height", 14);
    svg.append(icon);
  }
}

function drawViewSpan(svg, span, top, x, number) {
  const from = x(span.from), to = x(span.to ?? run.now);
  const colour = MEMBER_COLOURS[number % 8];
  const bar = svgNode("rect", { x: from, y: top, width: Math.max(1.5, to - from - 1),
    height: BAR - 6, rx: 3, fill: `var(--${colour})`, "fill-opacity": 0.2 + 0.1 * (number % 2),
    stroke: `var(--${colour})` });
  const title = svgNode("title", {});
  title.textContent = span.text;
  bar.append(title);
  svg.append(bar);
  // A merged view is shortened first by its member list, which its parts repeat.
  const labels = [span.text, span.text.replace(/: [^,]*,/, ""), span.id];
  const label = labels.find((text) => to - from >= text.length * 7 + 10);
  if (!label) return;
  const text = svgNode("text", { x: from + 6, y: top + BAR / 2 + 1, class: "bar-text" });
  text.textContent = label;
  svg.append(text);
}

function addViewsChart(note) {
  addChart(hasTerms ? "Terms and roles" : "Views", hasTerms ? "the leader of each member" : note,
    { wide: true, draw: drawViews, height: viewsHeight });
}

function viewsHeight() { return FRAME.top + FRAME.bottom + BAR * Math.max(1, run.members.length); }

// ---- Chart definitions --------------------------------------------------------------------------

// Returns chart lines for the usage of each member's multicast send window, in percent.
function windowUsageLines(edges) {
  const limits = seriesOf("window_limit");
  const usage = seriesOf("window").map(({ name, values }, member) => ({
    name,
    values: values.map((value, i) => {
      const limit = limits[member].values[i];
      return value === null || !limit ? null : 100 * value / limit;
    }),
  }));
  return memberLines(usage, (values) => gaugeOf(values, edges));
}

function addErrorCard(name, problem) {
  const box = element("section", "card chart");
  box.append(element("h3", "", name), element("p", "problem", problem));
  byId("charts").append(box);
}

// Adds the chart of an attribute that was listed in the `report` option of neap.sim.
function addCustomChart({ name, counter, custom }) {
  if (custom.problem) return addErrorCard(name, custom.problem);
  const unit = { ns: durationText, bytes: bytesText }[custom.unit] || countText;
  const note = `${custom.doc}${counter ? " Per second." : ""}`;
  addChart(name, note, { unit: counter ? (value) => `${unit(value)}/s` : unit,
    lines: (edges) => memberLines(seriesOf(name),
      (values) => (counter ? rateOf : gaugeOf)(values, edges)) });
}

function addRateChart(title, note, metric) {
  addChart(title, note, { unit: (value) => `${countText(value)}/s`,
    lines: (edges) => memberLines(seriesOf(metric), (values) => rateOf(values, edges)) });
}

function showCharts() {
  if (!run.collected) {
    const box = element("section", "card chart wide");
    box.append(element("p", "empty",
      "No metrics were collected. Enable them with neap.sim { report = true }."));
    byId("charts").append(box);
    return;
  }
  addRateChart("Delivered", "messages per second, by receiver", "delivered");
  addRateChart("Sent", "messages per second, by sender", "sent");
  if (!hasTerms) addWindowCharts();
  addRateChart("Retransmissions", "messages per second, by sender", "retransmissions");
  if (!hasTerms) {
    addRateChart("Retransmission requests", "NAKs per second, by requester", "xmit_requests");
  }
  for (const metric of run.samples.metrics) if (metric.custom) addCustomChart(metric);
  addViewsChart("the view installed at each member");
  drawCharts();
}

function addWindowCharts() {
  const scope = run.gaps.length ? " (packets in the diagram only)" : "";
  addChart("Latency", `from first transmission to delivery${scope}`,
    { unit: durationText, log: true, lines: latencyLines });
  addChart("Send window", "share of the multicast send window in use",
    { unit: (value) => `${Number(value.toPrecision(2))} %`, lines: windowUsageLines });
}

// Draws all charts with the same left margin, so that their time axes line up.
function drawCharts() {
  for (const chart of charts) drawChart(chart);
  const labels = document.querySelectorAll(".chart text[text-anchor=end]");
  const left = Math.max(MIN_LEFT,
    ...Array.from(labels, (label) => Math.ceil(label.getComputedTextLength()) + 10));
  if (left === FRAME.left) return;
  FRAME.left = left;
  for (const chart of charts) drawChart(chart);
}
