// The sections that explain the failure of a scenario (see scenario/explain.lua): the verdict, the
// operations that cannot be ordered, the members' states over time, and the events that led to it.

const failure = run.failure;
const MAX_SPANS = 400; // A field with more changes at one member is not drawn over time.
const AT_VIOLATION = "State at the violation";
const MAX_VALUE_COLOURS = 6;
const MAX_STORY_COLUMNS = 3; // The events of more members are in one column.

// For each field and lane, the changes { time, text, number } in order. Many can share a time.
const fieldSeries = (failure?.fields || []).map(() => run.lanes.map(() => []));
for (const [time, member, field, text, number] of failure?.changes || []) {
  fieldSeries[field][run.lanes.indexOf(member)]?.push({ time, text, number });
}

// True if a field has only ever had one value, the same at all members.
const isConstant = fieldSeries.map((lanes) =>
  lanes.every((series) => series.length === 1 && series[0].text === lanes[0][0].text));

// The bars have one unit per event, because the decisive changes often take very little time.
const eventTimes = [...new Set([0, ...(failure?.rows || []).map((row) => row.time), failure?.at])];
const eventRanks = [...eventTimes.keys()];
const rankOf = (time) => interpolate(eventTimes, eventRanks, Math.min(time, failure.at));

// Returns a value at `time`. Of the changes at that very time, only those up to `lastChange` count.
function valueAt(field, lane, time, lastChange) {
  return fieldSeries[field][lane].findLast((change) => change.time < time
    || change.number <= lastChange)?.text ?? "";
}

// Returns the number of the last change up to `time`.
const lastChangeAt = (time) => failure.changes.findLast((change) => change[0] <= time)?.[4];

function memberTable(firstHeading, names = run.lanes) {
  const table = element("table", "list states"), heading = table.createTHead().insertRow();
  for (const name of [firstHeading, ...names]) heading.append(element("th", "", name));
  return table;
}

// Shows the value of every field at every member, and moves the cursors of the bars to that time.
function showStatesAt(time, lastChange, heading = `State at ${timeText(time)}`) {
  const table = memberTable(""), body = table.createTBody();
  for (const [field, { name, doc }] of failure.fields.entries()) {
    if (isConstant[field]) continue;
    const line = body.insertRow();
    line.append(Object.assign(element("td", "", name), { title: doc || "" }));
    for (const lane of run.lanes.keys()) {
      line.append(element("td", "mono", valueAt(field, lane, time, lastChange)));
    }
  }
  byId("states-head").textContent = heading;
  byId("states").replaceChildren(table);
  byId("failure").style.setProperty("--cursor", percentOf(rankOf(time), eventTimes.length));
}

function goToTime(time, lastChange = lastChangeAt(time), heading = undefined) {
  showStatesAt(time, lastChange, heading);
  showTime(time);
}

// ---- Bars ---------------------------------------------------------------------------------------

const percentOf = (position, length) => `${100 * position / length}%`;

// Adds a labelled row to `box`. Returns a function that adds a bar for a period. `place` maps the
// ends of the period to positions from 0 to `length`.
function addTrack(box, label, length = eventTimes.length, place = rankOf) {
  const track = element("div", "track");
  box.append(element("div", "label", label), track);
  return (start, end, className, text) => {
    const bar = element("span", `bar ${className}`, text);
    bar.style.left = percentOf(place(start), length);
    bar.style.width = percentOf((end === undefined ? length : place(end)) - place(start), length);
    bar.title = `${text} (from ${timeText(start)})`;
    track.append(bar);
    return bar;
  };
}

function addTimeAxis(box) {
  const add = addTrack(box, ""), step = Math.ceil(eventTimes.length / 5);
  for (let i = 0; i + step <= eventTimes.length; i += step) {
    add(eventTimes[i], eventTimes[i + step], "tick", timeText(eventTimes[i]));
  }
}

// Draws one operation per row. The axis has one unit per event, because only their order matters.
function showOperations() {
  const list = failure.operations.toSorted((a, b) => a.index - b.index), box = byId("operations");
  const events = list.flatMap((item) => [item.index, item.end_index ?? []].flat())
    .sort((a, b) => a - b);
  box.parentElement.hidden = false;
  for (const item of list) {
    const end = item.end_index ? events.indexOf(item.end_index) : events.length;
    const style = item.is_impossible ? "impossible" : item.note ? "involved" : "";
    const times = `${timeText(item.invoked)} to ${item.end_index ? timeText(item.completed) : "?"}`;
    const bar = addTrack(box, `${item.client}: ${item.text}`, events.length, (rank) => rank)(
      events.indexOf(item.index), end, `${style} ${item.end_index ? "" : "open"}`, item.note || "");
    bar.title = `${times} ${item.note || ""}`;
    bar.addEventListener("click", () => goToTime(item.invoked));
  }
}

function showFieldBars(field, box) {
  const colours = new Map();
  for (const [lane, series] of fieldSeries[field].entries()) {
    const add = addTrack(box, run.lanes[lane]);
    for (const [i, { time, text }] of series.entries()) {
      if (time > failure.at || text === "nil") continue;
      if (!colours.has(text)) colours.set(text, MEMBER_COLOURS[colours.size % MAX_VALUE_COLOURS]);
      const bar = add(time, series[i + 1]?.time, "", text);
      bar.style.setProperty("--colour", `var(--${colours.get(text)})`);
      bar.addEventListener("click", () => goToTime(time));
    }
    for (const [i, { from, state }] of states[lane].entries()) {
      if (i === 0 || state === "in" || from > failure.at) continue;
      add(from, states[lane][i + 1]?.from, "down", "");
    }
  }
}

function showStateBars() {
  for (const [field, { name, is_counter: isCounter }] of failure.fields.entries()) {
    const longest = Math.max(...fieldSeries[field].map((series) => series.length));
    if (isCounter || failure.omitted.includes(name) || longest < 2 || longest > MAX_SPANS) continue;
    const box = element("div", "tracks timed"), section = element("div");
    showFieldBars(field, box);
    const add = addTrack(box, "events");
    for (const row of failure.rows) {
      if (["state", "view", "step", "misses"].includes(row.kind)) continue;
      const bar = add(row.time, row.time, "event", [...row.members, describeMark(row)].join(" "));
      bar.replaceChildren(glyph(row.kind));
      bar.addEventListener("click", () => goToTime(row.time));
    }
    addTimeAxis(box);
    section.append(element("h3", "", name), box);
    byId("bars").append(section);
  }
  byId("bars").parentElement.hidden = !byId("bars").children.length;
}

// ---- Events -------------------------------------------------------------------------------------

function showStory() {
  const isList = run.lanes.length > MAX_STORY_COLUMNS, columns = isList ? ["event"] : run.lanes;
  const table = memberTable("time", columns), body = table.createTBody();
  const last = { time: failure.at, kind: "violation", members: [], text: failure.summary };
  let latest = 0;
  for (const row of [...failure.rows, last]) {
    const line = body.insertRow(), lastChange = row === last ? Infinity : row.last_change ?? latest;
    latest = lastChange;
    line.className = ["state", "violation", "step", "view", "misses"].includes(row.kind)
      ? row.kind : "fault";
    line.tabIndex = 0;
    line.insertCell().textContent = timeText(row.time);
    for (const name of row.members.length ? columns : [null]) {
      const cell = line.insertCell();
      if (name === null) Object.assign(cell, { colSpan: columns.length, className: "everyone" });
      else if (isList) cell.append(element("b", "", `${row.members.join(", ")} `));
      else if (!row.members.includes(name)) continue;
      const scope = name === null && line.className === "fault" ? " Network: " : " ";
      if (row.cause) cell.append(element("b", "", row.cause));
      if (row.kind === "state") cell.append(row.text.slice(row.cause?.length));
      else cell.append(glyph(row.kind), scope, describeMark(row));
    }
    line.addEventListener("focus", () => goToTime(row.time, lastChange,
      row === last ? AT_VIOLATION : `State after the selected row, at ${timeText(row.time)}`));
  }
  byId("story").append(table);
  byId("story-note").textContent = ["Select a row to see its packets and states.",
    failure.earlier && `${plural(failure.earlier, "earlier event")} omitted.`,
    failure.omitted.length
      && `Left out, because they change too often: ${failure.omitted.join(", ")}.`,
  ].filter(Boolean).join(" ");
}

// Fits the diagram to the events that are scrolled into view. The end of a stall is left out,
// because it comes long after the cause.
function followStory() {
  const box = byId("story").getBoundingClientRect();
  const lines = byId("story").querySelectorAll("tbody tr");
  const events = failure.is_liveness ? failure.rows : [...failure.rows, { time: failure.at }];
  const rows = events.filter((_, i) => {
    const { top } = lines[i].getBoundingClientRect();
    return top >= box.top && top < box.bottom;
  });
  if (!rows.length || !packets.length || rows.at(-1).time < packets[0].sent) return;
  view.top = view.timeScale.toHeight(rows[0].time) - 2 * arrows.typical;
  const bottom = view.timeScale.toHeight(rows.at(-1).time) + 4 * arrows.typical;
  view.scale = (view.height - HEADER) / (bottom - view.top);
  redraw();
}

function showVerdict(heading, lines) {
  byId("verdict").hidden = false;
  byId("failure-head").textContent = heading;
  byId("failure-detail").textContent = lines.filter(Boolean).join("\n");
}

// Shows what `neap replay` has printed (see cli/replay.lua).
function showOutcome() {
  const { failure: recorded, lines, is_wrong: isWrong } = run.outcome;
  const [heading, ...rest] = [...recorded?.text.split("\n") ?? [], ...lines];
  if (recorded || isWrong) showVerdict(heading, rest);
  else byId("subtitle").append(` \u00b7 ${lines.join("; ")}`);
}

function showFailure() {
  byId("failure").hidden = false;
  showVerdict(`Failed at ${timeText(failure.at)}: ${failure.summary}`,
    [failure.detail, failure.stall]);
  byId("failure-source").textContent = failure.source;
  const constants = failure.fields.flatMap(({ name }, field) =>
    isConstant[field] ? `${name}=${fieldSeries[field][0][0].text}` : []);
  if (constants.length) byId("constants").textContent = `Constant: ${constants.join(", ")}`;
  byId("beside").append(canvas.closest(".card"));
  byId("states").parentElement.hidden = !failure.changes.length;
  if (failure.operations) showOperations();
  showStatesAt(failure.at, Infinity, AT_VIOLATION);
  showStateBars();
  showStory();
  byId("story").scrollTop = byId("story").scrollHeight;
  byId("story").addEventListener("scroll", followStory);
  resizeDiagram();
  followStory();
}
