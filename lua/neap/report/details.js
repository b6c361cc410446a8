// details: what is known about the chosen packet, beside the diagram.

const details = byId("details");

function row(table, name, value, title) {
  const line = table.insertRow();
  const head = line.insertCell();
  head.textContent = name;
  if (title) head.title = title;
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
    choose(packet, true);
    showTime(packet.sent);
  });
  return link;
}

function steps() {
  const box = element("div", "steps");
  for (const [text, step, title] of [["\u2190", -1, "The one before"], ["\u2192", 1, "The next"]]) {
    const button = element("button", "", text);
    button.type = "button";
    button.title = title;
    button.addEventListener("click", () => chooseNext(step));
    box.append(button);
  }
  return box;
}

// ---- the packet ---------------------------------------------------------------------------------

function receiverText(packet, copy) {
  const end = copy.lost ? copy.lost : `${timeText(copy.at, NS.us)}, after ${
    durationText(copy.at - packet.sent)}`;
  const marks = (copy.marks & TWICE ? ", a copy" : "")
    + (copy.marks & RULED ? ", without what a rule took" : "");
  return end + marks;
}

function showPacket(packet) {
  const kind = run.kinds[packet.kind];
  details.append(steps(), element("div", "title", packet.label));
  const way = element("div", "way");
  const chip = badge(kind.name);
  chip.title = kind.doc;
  chip.prepend(lineSample(kind.name, DASHES[kind.name].join(" "), WIDTHS[kind.name]), " ");
  way.append(chip);
  if (packet.marks & MULTICAST) way.append(badge("multicast"));
  if (packet.marks & BACKGROUND) way.append(badge("background"));
  if (packet.marks & BROKEN) way.append(badge("cannot be decoded", true));
  details.append(way);
  const table = element("table");
  row(table, "from", run.lanes[packet.from]);
  row(table, "sent", timeText(packet.sent, NS.us));
  row(table, "size", bytesText(packet.size));
  for (const copy of packet.copies) {
    const text = receiverText(packet, copy);
    row(table, `to ${copy.to >= 0 ? run.lanes[copy.to] : "nobody"}`,
      copy.lost ? badge(text, true) : text);
  }
  details.append(table);
}

// ---- its messages -------------------------------------------------------------------------------

function showHeader([number, ...values]) {
  const [layer, word, names, docs] = run.templates[number];
  const box = element("div", "header");
  const head = element("div");
  const name = element("span", "layer", layer);
  name.title = run.layers.find((one) => one.name === layer)?.doc || "";
  head.append(name, " ", element("span", "word", word));
  box.append(head);
  const table = element("table");
  for (const [at, field] of names.entries()) {
    if (field === "type" && word) continue;
    row(table, field, String(values[at]), docs[at]);
  }
  if (table.rows.length) box.append(table);
  return box;
}

// The other times that this message was sent, asked for, and given to applications.
function showFate(message) {
  const table = element("table");
  const others = [message.key, ...message.asked].flatMap((key) => carriers.get(key) || [])
    .filter(({ packet }) => packet !== view.chosen).sort((a, b) => a.packet.sent - b.packet.sent);
  for (const { packet, asks } of others.slice(0, 12)) {
    row(table, asks ? "asked for" : "sent", linkTo(packet,
      `${timeText(packet.sent, NS.us)} by ${run.lanes[packet.from]}`));
  }
  if (others.length > 12) row(table, "", `and ${others.length - 12} more`);
  for (const delivery of (deliveries.byKey.get(message.key) || []).slice(0, 12)) {
    row(table, "delivered", `${run.lanes[delivery.lane]}, after ${durationText(delivery.delay)}`);
  }
  return table;
}

function showMessage(message, place) {
  const box = element("div", "message");
  const head = element("div", "way");
  head.append(element("b", "", place), element("span", "quiet",
    `${message.from || "?"} \u2192 ${message.to || "all"}`));
  for (const flag of message.flags.split("|")) if (flag) head.append(badge(flag));
  box.append(head);
  if (message.body) box.append(element("code", "body mono", message.body));
  if (message.length) box.append(element("div", "quiet", `body of ${bytesText(message.length)}`));
  for (const header of message.headers) box.append(showHeader(header));
  const fate = showFate(message);
  if (fate.rows.length) box.append(fate);
  return box;
}

const SIGNS = [["view", "came to a view"], ["toggle", "from nak to ack, or back"],
  ["setting", "something else was set"], ["kill", "killed"], ["end", "closed"],
  ["dropped", "a layer dropped a message"],
  ["pause", "stands still"], ["warning", "warning"], ["cut", "the network was changed"]];

// How to go about it, and what the signs in the diagram say.
function showHint() {
  const box = element("div", "empty");
  box.append("Choose an arrow: its headers are shown here, and every other packet about the same "
    + "message stands out. ", element("kbd", "", "\u2190"), " ", element("kbd", "", "\u2192"),
  " step from packet to packet, ", element("kbd", "", "Ctrl"), " with the wheel zooms.");
  for (const [kind, text] of SIGNS) {
    const line = element("div", "sign");
    line.append(glyph(kind), text);
    box.append(line);
  }
  details.append(box);
}

function showDetails(packet) {
  details.replaceChildren();
  details.scrollTop = 0;
  if (!packet) return showHint();
  showPacket(packet);
  const many = packet.messages.length > 1;
  for (const [at, message] of packet.messages.entries()) {
    details.append(showMessage(message, many ? `message ${at + 1}` : "message"));
  }
}
