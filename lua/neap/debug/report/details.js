// The panel beside the diagram. It describes the selected packet, or shows help if there is none.

const MAX_RELATED = 12; // Maximum related packets, and maximum deliveries, listed for a message.
const MAX_MATCHES = 200;
const details = byId("details");

function addRow(table, name, value, title) {
  const line = table.insertRow();
  const heading = line.insertCell();
  heading.textContent = name;
  if (title) heading.title = title;
  const cell = line.insertCell();
  if (value instanceof Node) cell.append(value); else cell.textContent = value;
  return cell;
}

function badge(text, bad) {
  return element("span", bad ? "badge bad" : "badge", text);
}

function linkTo(packet, text) {
  const link = element("button", "link", text);
  link.type = "button";
  link.addEventListener("click", () => {
    select(packet, true);
    showTime(packet.sent);
    canvas.focus({ preventScroll: true }); // The link itself is gone.
  });
  return link;
}

function stepButtons() {
  const box = element("div", "steps");
  const buttons = [["\u2190", -1, "Previous packet"], ["\u2192", 1, "Next packet"]];
  for (const [text, step, title] of buttons) {
    const button = element("button", "", text);
    button.type = "button";
    button.title = title;
    button.addEventListener("click", () => {
      selectNext(step); // This replaces the buttons.
      details.querySelector(`[title="${title}"]`).focus();
    });
    box.append(button);
  }
  return box;
}

// ---- Packet -------------------------------------------------------------------------------------

function receiverText(packet, copy) {
  if (copy.unknown) return `unknown: ${copy.unknown}`;
  const outcome = copy.lost || (packet.flags & ESTIMATED && timeText(copy.arrival, NS.us))
    || `${timeText(copy.arrival, NS.us)}, after ${durationText(copy.arrival - packet.sent)}`;
  return outcome + (copy.flags & DUPLICATE ? ", duplicated by the network" : "")
    + (copy.flags & MODIFIED ? ", modified by a fault rule" : "");
}

function showPacket(packet) {
  const kind = run.kinds[packet.kind];
  details.append(stepButtons(), element("div", "title", packet.label));
  const badges = element("div", "badges");
  const kindBadge = badge(kind.name);
  kindBadge.title = kind.doc;
  kindBadge.prepend(lineSample(kindColour(kind), DASHES[kind.name].join(" "), WIDTHS[kind.name]),
    " ");
  badges.append(kindBadge);
  if (packet.flags & MULTICAST) badges.append(badge("multicast"));
  if (packet.flags & BACKGROUND) badges.append(badge("background"));
  if (packet.flags & MALFORMED) badges.append(badge("cannot be decoded", true));
  details.append(badges);
  const table = element("table");
  addRow(table, "from", run.lanes[packet.from]);
  addRow(table, packet.flags & ESTIMATED ? "first seen" : "sent", timeText(packet.sent, NS.us));
  addRow(table, "size", bytesText(packet.size));
  ctx.font = getComputedStyle(details).font; // For elideMiddle.
  for (const copy of packet.copies) {
    const text = receiverText(packet, copy);
    const name = run.lanes[copy.to] ?? "unknown host";
    addRow(table, `to ${elideMiddle(name, 100)}`, copy.lost ? badge(text, true) : text, name);
  }
  details.append(table);
}

// ---- Messages -----------------------------------------------------------------------------------

function renderHeader([number, ...values]) {
  const [layer, type, names, docs] = run.templates[number];
  const box = element("div", "header");
  const heading = element("div");
  const name = element("span", "layer", layer);
  name.title = run.layers.find((item) => item.name === layer)?.doc || "";
  heading.append(name, " ", element("span", "type", type));
  box.append(heading);
  const table = element("table");
  for (const [i, field] of names.entries()) {
    if (field === "type" && type) continue;
    addRow(table, field, String(values[i]), docs[i]);
  }
  if (table.rows.length) box.append(table);
  return box;
}

// Returns an HTML table of a message's other transmissions, the NAKs for it, and its deliveries.
function relatedEvents(message) {
  const table = element("table");
  const others = [message.key, ...message.requested]
    .flatMap((key) => packetsByKey.get(key) || [])
    .filter(({ packet }) => packet !== view.selected)
    .sort((a, b) => a.packet.sent - b.packet.sent);
  for (const { packet, isRequest } of others.slice(0, MAX_RELATED)) {
    addRow(table, isRequest ? "requested" : "sent", linkTo(packet,
      `${timeText(packet.sent, NS.us)} by ${run.lanes[packet.from]}`));
  }
  if (others.length > MAX_RELATED) addRow(table, "", `and ${others.length - MAX_RELATED} more`);
  for (const delivery of (deliveries.byKey.get(message.key) || []).slice(0, MAX_RELATED)) {
    addRow(table, simulated ? "delivered" : "arrived",
      `${run.lanes[delivery.lane]}, after ${durationText(delivery.delay)}`);
  }
  return table;
}

function renderMessage(message, title) {
  const box = element("div", "message");
  const heading = element("div", "badges");
  heading.append(element("b", "", title), element("span", "muted",
    `${message.from || "?"} \u2192 ${message.to || "all"}`));
  for (const flag of message.flags.split("|")) if (flag) heading.append(badge(flag));
  box.append(heading);
  if (message.body) box.append(element("code", "body mono", message.body));
  if (message.length) box.append(element("div", "muted", `body of ${bytesText(message.length)}`));
  for (const header of message.headers) box.append(renderHeader(header));
  const relatedTable = relatedEvents(message);
  if (relatedTable.rows.length) box.append(relatedTable);
  return box;
}

const LEGEND = !simulated ? [
  ["view", "View received"],
  ["kill", "Packet lost: its receiver was observed"],
  ["unknown", "Arrival not observed"],
  ["nak", "Member reports missing messages (NAK)"],
] : [
  ["view", "View installed"],
  ["toggle", "Retransmission mode changed"],
  ["setting", "Parameter changed"],
  ["kill", "Member killed (on an arrow: packet lost)"],
  ["restart", "Member restarted"],
  ["end", "Channel closed"],
  ["dropped", "Message dropped by a layer"],
  ["pause", "Member paused"],
  ["warning", "Warning"],
  ...run.failure ? [["step", "Step of the schedule"], ["state", "State changed"]] : [],
  ["cut", "Link cut or network partitioned"],
];
if (hasTerms) LEGEND[0] = ["term", "Term or leader changed"];

// Shows usage instructions and a legend of the event icons in the diagram.
function showHelp() {
  const box = element("div", "empty");
  box.append("Click an arrow to see its headers and highlight related packets. Press ",
    element("kbd", "", "\u2190"), " or ", element("kbd", "", "\u2192"),
    " to step through packets. Hold ", element("kbd", "", "Ctrl"), " and scroll to zoom.");
  for (const [kind, text] of LEGEND) {
    const line = element("div", "sign");
    line.append(glyph(kind), text);
    box.append(line);
  }
  details.append(box);
}

// Lists the packets that a search has found.
function showMatches() {
  const found = packets.filter((packet) => view.visible[packet.index]), table = element("table");
  for (const packet of found.slice(0, MAX_MATCHES)) {
    const lost = packet.copies.filter((copy) => copy.lost).map((copy) => run.lanes[copy.to] ?? "?");
    addRow(table, timeText(packet.sent), linkTo(packet, packet.label)).append(
      ` from ${run.lanes[packet.from]}${lost.length ? `, lost to ${lost.join(" ")}` : ""}`);
  }
  if (found.length > MAX_MATCHES) addRow(table, "", `and ${found.length - MAX_MATCHES} more`);
  details.append(element("div", "title", `${plural(found.length, "packet")} found`), table);
}

function showDetails(packet) {
  details.replaceChildren();
  details.scrollTop = 0;
  if (!packet) return filters.find ? showMatches() : showHelp();
  showPacket(packet);
  const many = packet.messages.length > 1;
  for (const [i, message] of packet.messages.entries()) {
    details.append(renderMessage(message, many ? `message ${i + 1}` : "message"));
  }
}
