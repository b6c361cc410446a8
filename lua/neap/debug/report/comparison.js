// Draws the page of a comparison (see comparison.lua): a table, and a dot plot of each measure.
//
// A plot has one row per cell of the grid. It is made of HTML elements instead of SVG, so that the
// browser wraps long labels and no label can overlap another. Labels are untrusted: insert them
// with textContent, never as markup.

const { title, axes, seeds, measures, cells, trial } =
  JSON.parse(byId("comparison").textContent);
const RUN = trial ? "round" : "seed";
const MAX_INTERVALS = 4; // Between the ticks of an axis; their labels then fit on a phone.
const LOG_RATIO = 50; // An axis is logarithmic if its values differ by more than this factor.
// The colour of a row stands for what is being compared, such as the protocol, rather than for the
// conditions. That is the first axis with several values that is not about those.
const COLOUR_AXIS = Math.max(0, axes.findIndex((axis, i) =>
  !/^(net\.|workload\.|members$|row$)/.test(axis)
  && cells.some((cell) => cell.labels[i] !== cells[0].labels[i])));

// ---- Values -------------------------------------------------------------------------------------

function valueText(value, unit) {
  if (Number.isNaN(value)) return "\u2013";
  if (value === Infinity) return unit === "ns" ? "never" : "\u221e";
  if (value < 0) return `\u2212${valueText(-value, unit)}`;
  if (unit === "ns") return durationText(value);
  if (unit === "bytes" && value >= 1e6) return `${Number((value / 1e6).toPrecision(3))} MB`;
  if (unit === "bytes") return bytesText(Math.round(value));
  const text = value < 100 ? String(Number(value.toPrecision(3))) : countText(value);
  return unit ? `${text} ${unit}` : text;
}

// Returns the value that the table has for a cell, or NaN. That is the median, except in a trial.
function figureOf(cell, measure) {
  return Number(trial ? cell.figures[measure.name].value : cell.median[measure.name]);
}

function rowRemark(cell) {
  return [cell.is_present && "present setting", cell.is_best && "best"].filter(Boolean).join(", ");
}

// Returns { seed, value } for the runs of a cell that have a value and did not fail, lowest first.
function pointsOf(cell, measure) {
  return cell.runs.filter((run) => !run.failure && measure.name in run.values)
    .map((run) => ({ seed: run.seed, value: Number(run.values[measure.name]) }))
    .sort((a, b) => a.value - b.value);
}

// ---- Table --------------------------------------------------------------------------------------

function measureCell(cell, measure) {
  const { text, range, is_clear: isClear } = cell.figures[measure.name];
  const box = element("td", isClear ? "clear" : "", text);
  if (range) box.append(" ", element("span", "range", range));
  return box;
}

function showTable() {
  const shown = trial ? trial.columns.map((name) => measures.find((item) => item.name === name))
    : measures.filter((measure) => measure.heading);
  const hasProblems = !trial && cells.some((cell) => cell.problems);
  const table = element("table", "list"), headings = table.insertRow();
  headings.append(...axes.map((axis) => element("th", "setting", axis)));
  if (hasProblems) headings.append(element("th", "setting", "problems"));
  headings.append(...shown.map(({ name }) =>
    element("th", "measure", trial ? name : name.replaceAll("_", " "))));
  for (const cell of cells) {
    const row = table.insertRow();
    row.classList.toggle("flagged", hasProblems && cell.problems !== "");
    row.classList.toggle("best", cell.is_best === true);
    row.append(...cell.labels.map((label) => element("td", "setting", label)));
    if (rowRemark(cell)) row.cells[0].append(" ", element("span", "badge", rowRemark(cell)));
    if (hasProblems) row.append(element("td", "setting problem", cell.problems));
    row.append(...shown.map((measure) => measureCell(cell, measure)));
  }
  byId("table").append(table);
}

function showFailures() {
  for (const cell of cells) {
    const settings = axes.map((axis, i) => `${axis} = ${cell.labels[i]}`).join(", ");
    for (const { seed, failure } of cell.runs.filter((run) => run.failure)) {
      byId("failures").hidden = false;
      byId("failures").append(element("p", "result description",
        `${settings}, seed ${seed}: ${failure}`));
    }
  }
}

// ---- Plots --------------------------------------------------------------------------------------

// Returns the ticks of an axis for the values, and a function from a value to a percentage.
function axisFor(values) {
  const min = values.reduce((a, b) => Math.min(a, b), Infinity);
  const max = values.reduce((a, b) => Math.max(a, b), 0);
  const lowest = values.reduce((a, b) => b > 0 ? Math.min(a, b) : a, Infinity);
  const log = min >= 0 && max / lowest > LOG_RATIO;
  const hasZero = log && min === 0; // The first tick then stands for 0.
  const from = log ? Math.floor(Math.log10(lowest)) - (hasZero ? 1 : 0) : Math.min(0, min);
  const scaled = (value) => log ? Math.max(from, Math.log10(value)) : value;
  const span = scaled(max) - from || 1;
  const step = log ? Math.ceil(span / MAX_INTERVALS) : niceStep(span / MAX_INTERVALS);
  const first = log ? from : Math.floor(from / step) * step;
  const count = Math.ceil((from + span - first) / step - 1e-9);
  const ticks = Array.from({ length: count + 1 }, (_, i) => first + i * step)
    .map((tick) => log ? 10 ** tick : tick);
  if (hasZero) ticks[0] = 0;
  return { log, ticks, percent: (value) => 100 * (scaled(value) - first) / (count * step) };
}

function addToTrack(track, className, percent, text) {
  const node = element("span", className, text);
  node.style.left = `${percent}%`;
  track.append(node);
  return node;
}

function plotRow(cell, measure, { ticks, percent }, colour) {
  const track = element("div", "track"), median = figureOf(cell, measure);
  const figure = cell.figures[measure.name];
  const all = pointsOf(cell, measure), points = all.filter(({ value }) => Number.isFinite(value));
  track.style.color = `var(--${colour})`;
  for (const tick of ticks) addToTrack(track, "rule", percent(tick));
  const ends = trial ? [figure.low, figure.high] : [points[0]?.value, points.at(-1)?.value];
  if (ends[0] !== undefined) {
    const [left, right] = ends.map((end) => Math.max(0, Math.min(100, percent(Number(end)) || 0)));
    addToTrack(track, "range", left).style.width = `${right - left}%`;
  }
  for (const { seed, value } of points) {
    const dot = addToTrack(track, "seed", percent(value));
    dot.title = `${RUN} ${seed}: ${valueText(value, measure.unit)}`;
  }
  if (Number.isFinite(median)) addToTrack(track, "median", percent(median));
  const label = element("div", "label", cell.labels.join(" \u00b7 "));
  if (rowRemark(cell)) label.append(" ", element("span", "badge", rowRemark(cell)));
  if (cell.problems && !trial) label.append(element("div", "problem", cell.problems));
  const value = element("div", "value", figure.text);
  if (points.length < all.length && median !== Infinity) {
    const runs = plural(all.length - points.length, "run");
    value.append(element("div", "problem", `${valueText(Infinity, measure.unit)} in ${runs}`));
  }
  const row = element("div", "row");
  row.append(label, track, value);
  return row;
}

function plot(measure) {
  // An interval that is too wide to be printed may end beyond the axis.
  const ends = cells.map((cell) => cell.figures[measure.name])
    .flatMap(({ low, high, range }) => range === "?" ? [] : [low, high]);
  const values = cells.flatMap((cell) => pointsOf(cell, measure)).map(({ value }) => value);
  const axis = axisFor([...values, ...ends].filter(Number.isFinite));
  const heading = element("div", "head"), rows = element("div", "rows");
  heading.append(element("h3", "", measure.name),
    element("span", "muted", measure.doc + (axis.log ? " (logarithmic scale)" : "")));
  const ticks = element("div", "track"), top = element("div", "row axis");
  for (const tick of axis.ticks) {
    const text = valueText(tick, measure.unit).replace(/\.0+ /, " ").replace(/(\.\d)0 /, "$1 ");
    addToTrack(ticks, "tick", axis.percent(tick), text);
  }
  top.append(element("div", "label", axes.join(" \u00b7 ")), ticks, element("div"));
  const groups = [...new Set(cells.map((cell) => cell.labels[COLOUR_AXIS]))];
  rows.append(top, ...cells.map((cell) => plotRow(cell, measure, axis,
    MEMBER_COLOURS[groups.indexOf(cell.labels[COLOUR_AXIS]) % MEMBER_COLOURS.length])));
  const box = element("section", "card plot");
  box.append(heading, rows);
  return box;
}

function showPlots() {
  for (const topic of new Set(measures.map((measure) => measure.topic).filter(Boolean))) {
    const section = element("section"), plots = element("div", "plots");
    plots.append(...measures.filter((measure) => measure.topic === topic).map(plot));
    section.append(element("h2", "outside", topic), plots);
    byId("main").append(section);
  }
}

// ---- Initialization -----------------------------------------------------------------------------

const themeButtons = document.querySelectorAll("button[data-theme]");

function setTheme(name) {
  document.documentElement.dataset.theme = name;
  for (const button of themeButtons) button.ariaPressed = String(button.dataset.theme === name);
}

for (const button of themeButtons) {
  button.addEventListener("click", () => setTheme(button.dataset.theme));
}
setTheme("auto");
byId("title").textContent = title;
byId("subtitle").textContent =
  `${plural(cells.length, "configuration")}, each with ${plural(seeds.length, RUN)}`;
if (trial) {
  const [heading, ...rest] = trial.verdict;
  byId("verdict").hidden = false;
  byId("verdict").append(element("h2", "", heading),
    ...[...rest, ...trial.notes].map((text) => element("p", "", text)));
  byId("about").textContent = trial.legend;
  byId("legend").textContent = "In the plots, a dot is one round, a bar is the table's value, and "
    + "a line is its interval against row 1.";
}
showTable();
showFailures();
showPlots();
