// The text sections of the report: summary tiles, check results, timeline and member table.

const MAX_TIMELINE = 500;
const MAX_NAKS = 200; // On the timeline, where they must not displace the views.

function percentile(sorted, fraction) {
  if (!sorted.length) return 0;
  return sorted[Math.ceil(sorted.length * fraction) - 1]; // The nearest-rank method.
}

// Returns the last sample of a metric for the named member, or the sum over all if none is named.
function finalValue(metric, member) {
  const number = run.samples.metrics.findIndex((item) => item.name === metric);
  return run.samples.members.filter((item) => !member || item.name === member)
    .reduce((sum, item) => sum + (item.series[number]?.at(-1) || 0), 0);
}

// ---- Tiles --------------------------------------------------------------------------------------

function addTile(name, value, more, colour) {
  const box = element("div", colour ? `tile ${colour}` : "tile");
  box.append(element("div", "name", name), element("div", "value", value),
    element("div", "more", more || "\u00a0"));
  byId("tiles").append(box);
}

function warningLine(text) {
  const line = element("p", "card warning");
  line.append(glyph("warning"), element("span", "", text));
  return line;
}

// Returns { p50, p99, count } for the deliveries of the diagram's packets, at one lane or at all.
function diagramLatency(lane) {
  const list = deliveries.list.filter((item) => lane === undefined || item.lane === lane);
  const delays = Float64Array.from(list, (item) => item.delay).sort();
  if (!delays.length) return null;
  return { p50: percentile(delays, 0.5), p99: percentile(delays, 0.99), count: delays.length };
}

// A simulation has figures for its whole run, if it can match deliveries with sends.
const isLatencyPartial = !run.latency && run.gaps.length > 0;

function showLatencyTile() {
  const figures = run.latency ?? diagramLatency();
  if (!figures) return;
  const scope = isLatencyPartial ? ", of the diagram's packets only"
    : figures.unmeasured ? `, without ${countText(figures.unmeasured)} unmatched deliveries` : "";
  addTile("Median latency", durationText(figures.p50), `p99: ${durationText(figures.p99)}${scope}`);
}

// Returns a label such as "by discard" for each layer that dropped a message.
function dropLabels() {
  const drops = marks.filter((mark) => mark.kind === "dropped");
  return [...new Set(drops.map((mark) => mark.label))];
}

// Describes the most frequent cause of loss and counts the rest.
function lostText() {
  const reasons = Object.entries(run.counts.lost)
    .filter(([, count]) => count > 0).sort((a, b) => b[1] - a[1]);
  if (!reasons.length) return run.dropped ? "on the network" : "no packet loss";
  const rest = reasons.slice(1).reduce((sum, [, count]) => sum + count, 0);
  const first = `${countText(reasons[0][1])} ${reasons[0][0]}`;
  return rest ? `${first}, ${countText(rest)} for other reasons` : first;
}

// Returns the guarantees of the stacks that have a status: "held", "violated" or "not checked".
function guaranteesWith(status) {
  return (run.checks.guarantees || []).filter((item) => item.status === status);
}

// The tile is green only if a guarantee was checked, and says how many were not.
function showChecksTile() {
  const violations = run.checks.violations.length, held = guaranteesWith("held").length;
  const unchecked = guaranteesWith("not checked").length;
  const more = unchecked ? `${unchecked} not checked` : "";
  if (violations) addTile("Guarantees", plural(violations, "violation"), more, "bad");
  else if (run.outcome?.failure) addTile("Recorded run", "Failed", "see above", "bad");
  else if (held) addTile("Guarantees", `${held} held`, more, "good");
  else addTile("Guarantees", "Not checked", "none was verified");
}

function showTiles() {
  const sent = finalValue("sent"), retransmissions = finalValue("retransmissions");
  const lost = Object.values(run.counts.lost).reduce((sum, count) => sum + count, 0);
  if (!failure) showChecksTile();
  const open = run.members.filter((member) => member.open).length;
  addTile("Members", String(run.members.length), `${open} running at the end`);
  addTile("Virtual time", timeText(run.now, NS.ms), `seed ${run.seed}`);
  if (run.collected) {
    addTile("Messages sent", countText(sent), `${countText(finalValue("delivered"))} deliveries`);
  }
  addTile("Packets sent", countText(run.counts.sent),
    `${countText(run.counts.arrived)} arrivals at members`);
  addTile("Lost in transit", countText(lost), lostText());
  if (run.dropped) {
    addTile("Not passed on", countText(run.dropped),
      `consumed or dropped ${dropLabels().join(", ")}`);
  }
  if (run.collected) {
    addTile("Retransmissions", countText(retransmissions),
      sent ? `${(100 * retransmissions / sent).toFixed(1)} per 100 messages` : "");
  }
  showLatencyTile();
}

// ---- Checks and timeline ------------------------------------------------------------------------

function addResult(colour, sign, heading, text) {
  const box = element("div", `result ${colour}`);
  const body = element("div", "description");
  body.append(element("b", "", heading), " ", element("span", "muted", text));
  box.append(element("span", "sign", sign), body);
  byId("checks").append(box);
}

const MAX_VIOLATIONS = 20;

function showChecks() {
  const { violations, checkers, checked } = run.checks;
  const recorded = run.outcome?.failure;
  if (recorded) addResult("bad", "\u2717", "recorded failure", recorded.text.split("\n")[0]);
  const names = (items) => items.map((item) => item.name).join(", ");
  const addGroups = (status, colour, sign) => {
    const items = guaranteesWith(status);
    for (const checker of new Set(items.map((item) => item.checker))) {
      addResult(colour, sign, names(items.filter((item) => item.checker === checker)),
        `${status}; checked by ${checker}`);
    }
  };
  addGroups("violated", "bad", "\u2717");
  for (const item of violations.slice(0, MAX_VIOLATIONS)) {
    addResult("bad", "\u2717", "violation", item.text);
  }
  addGroups("held", "good", "\u2713");
  const unchecked = guaranteesWith("not checked");
  if (unchecked.length) addResult("none", "\u2013", names(unchecked), "not checked");
  // The remaining checkers were idle, or verify something that is not declared as a guarantee.
  const others = checkers.filter(({ name }) => !violations.some((item) => item.layer === name)
    && !(run.checks.guarantees || []).some((item) => item.checker === name));
  if (others.length) addResult("none", "\u2013", names(others), "reported no violation");
  if (checked) {
    addResult("none", "\u2013", "invariants", "Layers asserted their invariants after every turn.");
  }
  if (!checkers.length && !guaranteesWith("held").length) {
    addResult("none", "\u2013", "no checkers",
      "Guarantees are verified by checker layers, which scenarios and the simulated REPL insert.");
  }
}

// Returns the timeline entries. Installations of the same view share an entry, unless a restarted
// member installs it again. Dropped messages are too numerous to list, and are only in the diagram.
function timelineEntries() {
  const lines = [], naks = new Set(marks.filter((item) => item.kind === "nak")
    .sort((a, b) => isDrawn(b.time) - isDrawn(a.time)).slice(0, MAX_NAKS));
  for (const mark of marks.filter((item) => !["dropped", "state"].includes(item.kind))) {
    if (mark.kind === "nak" && !naks.has(mark)) continue;
    const previous = lines.findLast((line) => line.kind === "view" && line.text === mark.text);
    const name = mark.lane >= 0 ? run.lanes[mark.lane] : "all";
    if (mark.kind === "view" && previous?.names.includes(name) === false) previous.names.push(name);
    else lines.push({ ...mark, names: [name] });
  }
  return lines;
}

function showTimeline() {
  const box = byId("marks"), lines = timelineEntries();
  for (const mark of lines.slice(0, MAX_TIMELINE)) {
    const line = element("button", "mark");
    line.type = "button";
    line.disabled = !isDrawn(mark.time);
    if (line.disabled) line.title = "The packets of this time are not shown.";
    line.append(element("span", "time", timeText(mark.time)), glyph(mark.kind),
      element("b", "", mark.names.slice(0, 6).join(" ")
        + (mark.names.length > 6 ? ` +${mark.names.length - 6}` : "")),
      element("span", "text", describeMark(mark)));
    line.addEventListener("click", () => {
      showTime(mark.time);
      byId("diagram").scrollIntoView({ block: "nearest" });
    });
    box.append(line);
  }
  const naks = marks.filter((mark) => mark.kind === "nak").length;
  const more = Math.max(0, lines.length - MAX_TIMELINE) + Math.max(0, naks - MAX_NAKS)
    + run.marks_omitted;
  if (more > 0) box.append(element("p", "muted", `and ${more} more`));
  if (!marks.length) {
    box.append(element("p", "empty", !simulated ? "No view changes or NAKs were seen."
      : run.collected ? "No views, parameter changes or faults."
      : "No events were collected. Enable them with neap.sim { report = true }."));
  }
}

// ---- Members ------------------------------------------------------------------------------------

function showMembers() {
  const table = element("table", "list");
  const titles = ["Member", "Final state", "Sent", "Delivered", "Bytes delivered", "Retransmitted",
    "NAKs sent", isLatencyPartial ? "Latency p50 (diagram only)" : "Latency p50", "p99", "Stack"];
  const heading = table.createTHead().insertRow();
  for (const name of titles) {
    heading.append(element("th", name === "Stack" || name === "Final state" ? "left" : "", name));
  }
  const body = table.createTBody();
  for (const member of run.members) {
    const lane = run.lanes.indexOf(member.name);
    const latency = run.latency ? member.latency : diagramLatency(lane);
    const line = body.insertRow();
    const total = (metric) => run.collected ? countText(finalValue(metric, member.name)) : "";
    const delay = (name) => latency ? durationText(latency[name]) : "";
    const bytes = run.collected ? bytesText(finalValue("delivered_bytes", member.name)) : "";
    const term = marks.findLast((mark) => mark.kind === "term" && mark.lane === lane);
    const state = term ? describeMark(term) : `in view ${member.view}`;
    const cells = [member.name, member.open ? state : "closed", total("sent"),
      total("delivered"), bytes, total("retransmissions"), total("xmit_requests"),
      delay("p50"), delay("p99")];
    for (const [i, text] of cells.entries()) {
      line.append(element("td", i === 1 ? "left" : "", text));
    }
    line.append(element("td", "wrap left", `${member.stack}: ${member.layers.join(", ")}`));
  }
  byId("members").append(table);
}

function showSummary() {
  byId("title").textContent = run.title || `Simulation with seed ${run.seed}`;
  const net = run.settings.filter(({ value }) => !["0", "0ms", "0 B", "off", ""].includes(value))
    .map(({ name, value }) => `${name} ${value}`).join(", ");
  byId("subtitle").textContent = [run.lanes.slice(0, 12).join(", "), `seed ${run.seed}`,
    `hash ${run.hash}`].filter(Boolean).join(" \u00b7 ");
  byId("foot").textContent = `Final network settings: ${net}. `
    + `The same script and seed reproduce this run (hash ${run.hash}).`;
  showTiles();
  showChecks();
  showTimeline();
  if (failure) byId("checks").closest(".pair").remove(); // The explanation has both.
  showMembers();
}
