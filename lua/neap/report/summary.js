// summary: the run in a few numbers, what the checkers say, what happened, who was there.

const MARKS_SHOWN = 500;

function percentile(sorted, part) {
  return sorted.length ? sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * part))] : 0;
}

// The last value of a metric, of one member or of all together.
function lastOf(metric, member) {
  const number = run.samples.metrics.findIndex((one) => one.name === metric);
  return run.samples.members.filter((one) => !member || one.name === member)
    .reduce((sum, one) => sum + (one.series[number]?.at(-1) || 0), 0);
}

// ---- tiles --------------------------------------------------------------------------------------

function tile(name, value, more, tone) {
  const box = element("div", tone ? `tile ${tone}` : "tile");
  box.append(element("div", "name", name), element("div", "value", value),
    element("div", "more", more || "\u00a0"));
  byId("tiles").append(box);
}

// "by third", once for each layer that dropped something.
function droppers() {
  const drops = marks.filter((mark) => mark.kind === "dropped");
  return [...new Set(drops.map((mark) => mark.label))];
}

function lostText() {
  const reasons = Object.entries(run.counts.lost)
    .concat([[`dropped ${droppers().join(", ")}`, run.dropped]])
    .filter(([, count]) => count > 0).sort((a, b) => b[1] - a[1]);
  if (!reasons.length) return "nothing";
  const rest = reasons.slice(1).reduce((sum, [, count]) => sum + count, 0);
  const first = `${countText(reasons[0][1])} ${reasons[0][0]}`;
  return rest ? `${first}, ${countText(rest)} otherwise` : first;
}

function showTiles() {
  const sent = lastOf("sent"), again = lastOf("again");
  const lost = Object.values(run.counts.lost).reduce((sum, count) => sum + count, 0);
  const delays = Float64Array.from(deliveries.list, (one) => one.delay).sort();
  const bad = run.verdicts.violations.length;
  const watchers = run.verdicts.checkers.length;
  tile("Verdict", bad ? plural(bad, "complaint") : "All well",
    watchers ? `${plural(watchers, "checker")} watched` : "invariants only", bad ? "bad" : "good");
  const open = run.members.filter((member) => member.open).length;
  tile("Members", String(run.members.length), open === run.members.length ? "all in the end"
    : `${open} in the end`);
  tile("Virtual time", timeText(run.now, NS.ms), `seed ${run.seed}`);
  if (run.watched) {
    tile("Messages", countText(sent), `sent; ${countText(lastOf("delivered"))} delivered`);
  }
  tile("Packets", countText(run.counts.sent),
    `sent; ${countText(run.counts.arrived)} arrived, of multicasts each copy`);
  tile("Lost", countText(lost + run.dropped), lostText());
  if (run.watched) {
    tile("Sent again", countText(again),
      sent ? `${(100 * again / sent).toFixed(1)} for 100 sent` : "");
  }
  if (delays.length) {
    tile("Delay", durationText(percentile(delays, 0.5)),
      `median; 99 %: ${durationText(percentile(delays, 0.99))}`);
  }
}

// ---- verdicts and marks -------------------------------------------------------------------------

function verdict(tone, sign, head, text) {
  const box = element("div", `verdict ${tone}`);
  const said = element("div", "said");
  said.append(element("b", "", head), " ", element("span", "quiet", text));
  box.append(element("span", "sign", sign), said);
  byId("verdicts").append(box);
}

function showVerdicts() {
  const { violations, checkers, checked } = run.verdicts;
  const left = new Set(violations);
  for (const checker of checkers) {
    const own = violations.filter((line) => line.includes(checker.name));
    for (const line of own) left.delete(line);
    if (!own.length) verdict("good", "\u2713", checker.name, checker.doc);
    for (const line of own.slice(0, 20)) verdict("bad", "\u2717", checker.name, line);
  }
  for (const line of [...left].slice(0, 20)) verdict("bad", "\u2717", "complaint", line);
  if (checked) {
    verdict("good", "\u2713", "invariants", "Each layer's own check held after every turn.");
  }
  if (!checkers.length) {
    verdict("none", "\u2013", "no checkers",
      "None of these stacks has one: put check_fifo {} above the layer that promises the order.");
  }
}

// Members who came to the same view one after the other stand in one line.  Drops would drown all
// else: they are in the diagram.
function markLines() {
  const lines = [];
  for (const mark of marks.filter((one) => one.kind !== "dropped")) {
    const before = lines.findLast((line) => line.kind === "view");
    const name = mark.lane >= 0 ? run.lanes[mark.lane] : "all";
    if (mark.kind === "view" && before && before.text === mark.text) before.names.push(name);
    else lines.push({ ...mark, names: [name] });
  }
  return lines;
}

function showMarks() {
  const box = byId("marks"), lines = markLines();
  for (const mark of lines.slice(0, MARKS_SHOWN)) {
    const line = element("button", "mark");
    line.type = "button";
    line.append(element("span", "time", timeText(mark.time)), glyph(mark.kind),
      element("b", "", mark.names.slice(0, 6).join(" ")),
      element("span", "text", [mark.kind, mark.text].filter(Boolean).join(" ")));
    line.addEventListener("click", () => {
      showTime(mark.time);
      byId("diagram").scrollIntoView({ block: "nearest" });
    });
    box.append(line);
  }
  const more = Math.max(0, lines.length - MARKS_SHOWN) + run.marks_left_off;
  if (more > 0) box.append(element("p", "quiet", `and ${more} more`));
  if (!marks.length) {
    box.append(element("p", "empty", run.watched ? "Nothing: no view, no change, no fault."
      : "Nobody watched: neap.sim { report = true } does, and changes nothing in the run."));
  }
}

// ---- members ------------------------------------------------------------------------------------

function showMembers() {
  const table = element("table", "list");
  const heads = ["member", "in the end", "sent", "delivered", "bytes delivered", "sent again",
    "asked for", "delay 50 %", "99 %", "stack"];
  const head = table.createTHead().insertRow();
  for (const name of heads) {
    head.append(element("th", name === "stack" || name === "in the end" ? "left" : "", name));
  }
  const body = table.createTBody();
  for (const member of run.members) {
    const lane = run.lanes.indexOf(member.name);
    const delays = Float64Array.from(deliveries.list.filter((one) => one.lane === lane),
      (one) => one.delay).sort();
    const line = body.insertRow();
    const of = (metric) => run.watched ? countText(lastOf(metric, member.name)) : "";
    const delay = (part) => delays.length ? durationText(percentile(delays, part)) : "";
    const cells = [member.name, member.open ? `in view ${member.view}` : "gone", of("sent"),
      of("delivered"), run.watched ? bytesText(lastOf("delivered_bytes", member.name)) : "",
      of("again"), of("asked"), delay(0.5), delay(0.99)];
    for (const [at, text] of cells.entries()) {
      line.append(element("td", at === 1 ? "left" : "", text));
    }
    line.append(element("td", "wrap left", `${member.stack}: ${member.layers.join(", ")}`));
  }
  byId("members").append(table);
}

function showSummary() {
  byId("title").textContent = run.title || `A run with seed ${run.seed}`;
  const net = run.settings.filter((row) => !["0", "0ms", "0 B", "off", ""].includes(row.value))
    .map((row) => `${row.name} ${row.value}`).join(", ");
  byId("subtitle").textContent = [run.lanes.slice(0, 12).join(", "), `seed ${run.seed}`,
    `hash ${run.hash}`].filter(Boolean).join(" \u00b7 ");
  byId("foot").textContent = `Network in the end: ${net}. The same seed and script give the same `
    + `hash, ${run.hash}.`;
  showTiles();
  showVerdicts();
  showMarks();
  showMembers();
}
