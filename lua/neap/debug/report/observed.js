// The sections of the report that differ for a live group or a capture (see observed.lua). They say
// what was observed, and claim nothing that packets cannot show.

const SOURCE_NAMES = { live: "live group", capture: "packet capture", incident: "incident files" };
const LATENCY_NOTE = "from first transmission to first arrival";

function observedNote() {
  if (!packets.length) return "No packets were observed.";
  const scope = !run.gaps.length ? `${plural(packets.length, "packet")}.`
    : `Only ${countText(packets.length)} of ${plural(run.counts.sent, "packet")}.`;
  return `${scope} Time runs downwards. A cross marks a loss, and a circle an unobserved arrival.`;
}

function showObservedTiles() {
  const { sent, arrived, unknown, encrypted } = run.counts;
  const lost = run.counts.lost["not received"];
  const count = run.members.filter((member) => member.observed).length;
  addTile("Guarantees", "Not checked", "not visible in packets");
  addTile("Members", String(run.members.length), `${count || "none"} seen receiving`);
  addTile("Duration", durationText(run.now), SOURCE_NAMES[run.source]);
  addTile("Packets", countText(sent), bytesText(finalValue("bytes")));
  if (lost + arrived) {
    addTile("Lost in transit", countText(lost),
      `${countText(arrived)}\u00a0arrived, ${countText(unknown)}\u00a0unknown`);
  } else {
    addTile("Lost in transit", "Unknown", "no receiver was observed");
  }
  if (run.dropped) addTile("Dropped on purpose", countText(run.dropped), "by a rule or discard");
  if (encrypted === sent) return;
  const custom = Object.entries(run.counts.custom)
    .map(([header, messages]) => `${countText(messages)}\u00a0${header}`);
  addTile("Messages sent", countText(finalValue("sent")),
    custom.length ? `including ${custom.join(", ")}` : "without control traffic");
  addTile("Retransmissions", countText(finalValue("retransmissions")),
    `${plural(finalValue("xmit_requests"), "NAK")} sent`);
  showLatencyTile();
}

function clockText({ ahead, error }) {
  if (ahead === undefined || run.observers.length < 2) return "";
  if (ahead === 0 && error === 0) return " Its clock is the reference.";
  if (Math.abs(ahead) <= error) return ` Its clock agrees to within ${durationText(error)}.`;
  const offset = `${durationText(Math.abs(ahead))} ${ahead < 0 ? "behind" : "ahead"}`;
  const bound = error === undefined ? "" : ` to within ${durationText(error)}`;
  return ` Its clock was ${offset}, which is corrected${bound}.`;
}

function showObservers() {
  byId("checks-head").textContent = "Observed at";
  byId("checks").classList.add("observers");
  for (const observer of run.observers) {
    const { name, members, truncated } = observer;
    const role = !members.length ? " The file does not show whether they arrived."
      : members[0] === name ? "" : ` It shows arrivals at ${members.join(", ")}.`;
    addResult("none", "\u2013", name, `${plural(observer.packets, "packet")}`
      + `${truncated ? "; older ones were overwritten" : ""}.${role}${clockText(observer)}`);
  }
  if (run.source === "capture") {
    byId("checks").append(element("p", "muted", "A capture does not show drops inside a host, by a "
      + "firewall or a full socket buffer. The NAKs on the timeline say which member missed "
      + "what."));
  }
}

function showObservedMembers() {
  const table = element("table", "list"), heading = table.createTHead().insertRow();
  const titles = ["Member", "Last view", "Packets", "Bytes", "Messages", "Retransmitted",
    "NAKs sent", "Layers"];
  const isText = (i) => i === 1 || i === titles.length - 1;
  for (const [i, name] of titles.entries()) {
    heading.append(element("th", isText(i) ? "left" : "", name));
  }
  const body = table.createTBody();
  for (const { name, view: id, stack, layers } of run.members) {
    const total = (metric) => countText(finalValue(metric, name)), line = body.insertRow();
    const cells = [name, id || "not seen", total("packets"), bytesText(finalValue("bytes", name)),
      total("sent"), total("retransmissions"), total("xmit_requests")];
    for (const [i, text] of cells.entries()) {
      line.append(element("td", isText(i) ? "left" : "", text));
    }
    line.append(element("td", "wrap left", layers.length ? `${stack}: ${layers.join(", ")}` : ""));
  }
  byId("members").append(table);
}

function showObservedSummary() {
  const more = run.lanes.length > 12 ? ` and ${run.lanes.length - 12} more` : "";
  byId("title").textContent = run.title;
  byId("subtitle").textContent = [SOURCE_NAMES[run.source],
    run.lanes.slice(0, 12).join(", ") + more].filter(Boolean).join(" \u00b7 ");
  byId("foot").textContent = "Times count from the first packet. Events on different hosts are "
    + "ordered by causality, and the offsets between their clocks are estimated from the packets.";
  byId("warnings").hidden = !run.warnings.length;
  byId("warnings").append(...run.warnings.map(warningLine));
  showObservedTiles();
  showObservers();
  showTimeline();
  showObservedMembers();
}

function showObservedCharts() {
  addRateChart("Packets", "per second, by sender", "packets");
  addChart("Traffic", "bytes per second, by sender", {
    unit: (value) => `${bytesText(Math.round(value))}/s`,
    lines: (edges) => memberLines(seriesOf("bytes"), (values) => rateOf(values, edges)) });
  if (run.counts.encrypted < run.counts.sent) {
    addRateChart("Sent", "messages per second, by sender", "sent");
    addRateChart("Retransmissions", "messages per second, by sender", "retransmissions");
    addRateChart("Retransmission requests", "NAKs per second, by requester", "xmit_requests");
  }
  if (deliveries.list.length) {
    addChart("Latency", LATENCY_NOTE + (run.gaps.length ? " (packets in the diagram only)" : ""),
      { unit: durationText, log: true, lines: latencyLines });
  }
  if (hasTerms || marks.some((mark) => mark.kind === "view")) {
    addViewsChart("the latest view sent to each member");
  }
  drawCharts();
}
