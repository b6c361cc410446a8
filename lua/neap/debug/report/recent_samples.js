// The charts of a live group's last minutes (see debug/samples.lua), with the changes of settings
// numbered and those of views marked. They have a time axis of their own, which ends at the report
// or at the last incident file. Such files also have a timeline.

const RECENT_UNITS = {
  ns: durationText,
  bytes: (value) => bytesText(Math.round(value)),
  "%": (value) => `${Number(value.toPrecision(2))} %`,
  "/s": (value) => `${countText(value)}/s`,
  "": (value) => String(Number(value.toPrecision(3))),
};
const AGE_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600]; // In seconds.
const MIN_CHANGE_SPACING = 44; // In pixels. Changes that are closer together share a label.

function ageText(ns) {
  const seconds = Math.round(ns / NS.s);
  if (seconds < 60) return `${seconds} s`;
  return `${Math.floor(seconds / 60)} min${seconds % 60 ? ` ${seconds % 60} s` : ""}`;
}

function drawRecentAxis(span, endText, changes, views, svg, width, x, height) {
  const bottom = height - FRAME.bottom;
  const minStep = span / NS.s * 90 / (width - FRAME.left - FRAME.right);
  const step = NS.s * (AGE_STEPS.find((item) => item >= minStep) ?? 60 * niceStep(minStep / 60));
  for (let age = 0; age <= span; age += step) {
    svg.append(svgNode("path", { class: "grid", d: `M${x(span - age)} ${bottom}v4` }));
    const text = svgNode("text", { x: x(span - age), y: height - 7, "text-anchor": "middle" });
    text.textContent = age ? `\u2212${ageText(age)}` : endText;
    svg.append(text);
  }
  drawViewMarks(svg, views.map((age) => x(span - age)), bottom,
    changes.map(({ age }) => x(span - age)));
  let last = -Infinity, first, text;
  for (const [i, { age }] of changes.entries()) {
    const at = x(span - age);
    svg.append(svgNode("path", { class: "change", d: `M${at} ${FRAME.top}V${bottom}` }));
    if (at - last >= MIN_CHANGE_SPACING) {
      [last, first] = [at, i];
      text = svgNode("text", { class: "number", x: at, y: 10, "text-anchor": "middle" });
      svg.append(text);
    }
    text.textContent = i > first ? `${first + 1}\u2013${i + 1}` : i + 1;
  }
}

function showEntries(id, entries = []) {
  const table = element("table", "list");
  for (const { time, member, kind, text, is_fault: isFault } of entries) {
    const cells = [[time, "mono"], [member, ""], [kind, "muted"], [text, ""]];
    const row = table.insertRow();
    if (isFault) row.className = "fault";
    row.append(...cells.map(([value, style]) => element("td", `left ${style}`, value)));
  }
  const box = byId(id);
  box.append(table);
  box.parentElement.hidden = !entries.length;
  if (box.scrollHeight <= box.clientHeight) return;
  box.tabIndex = 0;
  box.after(element("p", "muted",
    `Scroll to see all ${entries.length} entries, up to ${entries.at(-1).time}.`));
}

function showRecentSamples({ measures, members, changes, timeline, answers, ends_at: endsAt }) {
  const ago = (age) => `${ageText(age)} ${endsAt ? `before ${endsAt}` : "ago"}`;
  const span = Math.max(NS.s, ...members.map((member) => member.span));
  byId("recent").hidden = false;
  byId("packets-head").hidden = false;
  if (!run.observers.length) {
    byId("recent").parentElement.classList.add("recent-only");
    byId("foot").hidden = true;
  }
  showEntries("faults", timeline?.filter((entry) => entry.is_fault));
  showEntries("timeline", timeline);
  showEntries("answers", answers);
  byId("recent-head").textContent = endsAt ? `The ${ago(span)}` : `The last ${ageText(span)}`;
  byId("changes").parentElement.hidden = !changes.length;
  for (const { age, text } of changes) {
    const item = element("li");
    item.append(element("span", "muted", ago(age)), " ", text);
    byId("changes").prepend(item);
  }
  const views = members.flatMap((member) => member.views);
  const time = { axis: buildScale(span, []), parent: "recent-charts",
    drawAxis: (...rest) => drawRecentAxis(span, endsAt ? "end" : "now", changes, views, ...rest),
    text: (at) => ago(span - at) };
  // Members take their samples at different times, so all lines are read at common ones.
  const times = Array.from({ length: 2 * BUCKETS + 1 }, (_, i) => span * i / (2 * BUCKETS));
  for (const [index, { label, unit }] of measures.entries()) {
    const pointsOf = ({ span: own, delay, ends, series }) => times.map((at) => {
      const i = Math.min(lowerBound(ends, (age) => -age, at - span), ends.length - 1);
      return [at, span - at > own || span - at < delay ? null : series[index][i] ?? null];
    });
    if (!members.some(({ series }) => series[index].some((value) => value !== null))) continue;
    const lines = memberLines(members.map((values) => ({ name: values.name, values })), pointsOf);
    addChart(label[0].toUpperCase() + label.slice(1), "",
      { unit: RECENT_UNITS[unit], lines: () => lines, time });
  }
}
