// The sections that explain the failure of a scenario (see scenario/explain.lua): the verdict, the
// operations that cannot be ordered, the members' states over time, and the events that led to it.

const failure = run.failure;
const MAX_SPANS = 400; // A field with more changes at one member is not drawn over time.
const MAX_VALUE_COLOURS = 6;

// For each field and lane, the changes { time, text } in time order.
const fieldSeries = (failure?.fields || []).map(() => run.lanes.map(() => []));
for (const [time, member, field, text] of failure?.changes || []) {
  fieldSeries[field][run.lanes.indexOf(member)]?.push({ time, text });
}

function valueAt(field, lane, time) {
  const series = fieldSeries[field][lane];
  return series[lowerBound(series, (change) => change.time, time + 1) - 1]?.text ?? "";
}

function memberTable(firstHeading) {
  const table = element("table", "list states"), heading = table.createTHead().insertRow();
  for (const name of [firstHeading, ...run.lanes]) heading.append(element("th", "", name));
  return table;
}

// Shows the value of every field at every member, and moves the cursors of the bars to that time.
function showStatesAt(time) {
  const table = memberTable(""), body = table.createTBody();
  for (const [field, { name, doc }] of failure.fields.entries()) {
    const line = body.insertRow();
    line.append(Object.assign(element("td", "", name), { title: doc || "" }));
    for (const lane of run.lanes.keys()) {
      line.append(element("td", "mono", valueAt(field, lane, time)));
    }
  }
  byId("states-head").textContent = time === failure.at ? "State at the violation"
    : `State at ${timeText(time)}`;
  byId("states").replaceChildren(table);
  byId("failure").style.setProperty("--cursor", percentOf(time, 0, failure.at));
}

function goToTime(time) {
  showStatesAt(time);
  scrollToTime(time);
}

// ---- Bars ---------------------------------------------------------------------------------------

const percentOf = (time, from, to) => `${100 * (time - from) / (to - from || 1)}%`;

// Adds a labelled row to `box`. Returns a function that adds a bar for a period within [from, to].
function addTrack(box, label, from, to) {
  const track = element("div", "track");
  box.append(element("div", "label", label), track);
  return (start, end, className, text) => {
    const bar = element("span", `bar ${className}`, text);
    bar.style.left = percentOf(start, from, to);
    bar.style.width = percentOf(from + Math.min(end, to) - start, from, to);
    bar.title = `${text} (from ${timeText(start)})`;
    track.append(bar);
    return bar;
  };
}

function addTimeAxis(box, from, to) {
  const add = addTrack(box, "", from, to), step = niceStep((to - from || 1) / 6);
  for (let time = Math.ceil(from / step) * step; time < to - step / 2; time += step) {
    add(time, time + step, "tick", timeText(time, step));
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
    const bar = addTrack(box, `${item.client}: ${item.text}`, 0, events.length)(
      events.indexOf(item.index), end, `${style} ${item.end_index ? "" : "open"}`, item.note || "");
    bar.title = `${times} ${item.note || ""}`;
    bar.addEventListener("click", () => goToTime(item.invoked));
  }
}

function showFieldBars(field, box) {
  const colours = new Map();
  for (const [lane, series] of fieldSeries[field].entries()) {
    const add = addTrack(box, run.lanes[lane], 0, failure.at);
    for (const [i, { time, text }] of series.entries()) {
      if (time > failure.at || text === "nil") continue;
      if (!colours.has(text)) colours.set(text, MEMBER_COLOURS[colours.size % MAX_VALUE_COLOURS]);
      const bar = add(time, series[i + 1]?.time ?? failure.at, "", text);
      bar.style.setProperty("--colour", `var(--${colours.get(text)})`);
      bar.addEventListener("click", () => goToTime(time));
    }
    for (const [i, { from, state }] of states[lane].entries()) {
      if (i === 0 || state === "in" || from > failure.at) continue;
      add(from, states[lane][i + 1]?.from ?? failure.at, "down", "");
    }
  }
}

function showStateBars() {
  for (const [field, { name, is_counter: isCounter }] of failure.fields.entries()) {
    const longest = Math.max(...fieldSeries[field].map((series) => series.length));
    if (isCounter || failure.omitted.includes(name) || longest < 2 || longest > MAX_SPANS) continue;
    const box = element("div", "tracks timed"), section = element("div");
    showFieldBars(field, box);
    const add = addTrack(box, "events", 0, failure.at);
    for (const row of failure.rows) {
      if (["state", "view", "step"].includes(row.kind)) continue;
      const bar = add(row.time, row.time, "event", [...row.members, describeMark(row)].join(" "));
      bar.replaceChildren(glyph(row.kind));
      bar.addEventListener("click", () => goToTime(row.time));
    }
    addTimeAxis(box, 0, failure.at);
    section.append(element("h3", "", name), box);
    byId("bars").append(section);
  }
  byId("bars").parentElement.hidden = !byId("bars").children.length;
}

// ---- Events -------------------------------------------------------------------------------------

function showStory() {
  const table = memberTable("time"), body = table.createTBody();
  const last = { time: failure.at, kind: "violation", members: [], text: failure.summary };
  for (const row of [...failure.rows, last]) {
    const line = body.insertRow();
    line.className = ["state", "violation", "step", "view"].includes(row.kind) ? row.kind : "fault";
    line.tabIndex = 0;
    line.insertCell().textContent = timeText(row.time);
    for (const name of row.members.length ? run.lanes : [null]) {
      const cell = line.insertCell();
      if (name === null) Object.assign(cell, { colSpan: run.lanes.length, className: "everyone" });
      else if (!row.members.includes(name)) continue;
      const scope = name === null && line.className === "fault" ? " Network: " : " ";
      if (row.kind === "state") cell.textContent = row.text;
      else cell.append(glyph(row.kind), scope, describeMark(row));
    }
    line.addEventListener("focus", () => goToTime(row.time));
  }
  byId("story").append(table);
  byId("story-note").textContent = ["Select a row to see the states and packets at that time.",
    failure.earlier && `${plural(failure.earlier, "earlier event")} omitted.`,
    failure.omitted.length
      && `Left out, because they change too often: ${failure.omitted.join(", ")}.`,
  ].filter(Boolean).join(" ");
}

function showFailure() {
  byId("failure").hidden = false;
  byId("failure-head").textContent = `Failed at ${timeText(failure.at)}: ${failure.summary}`;
  byId("failure-detail").textContent = failure.detail || "";
  byId("states").parentElement.hidden = !failure.changes.length;
  if (failure.operations) showOperations();
  showStatesAt(failure.at);
  showStateBars();
  showStory();
  byId("story").scrollTop = byId("story").scrollHeight;
}
