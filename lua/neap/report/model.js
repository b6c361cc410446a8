// model: the run as arrays, and words for its times.
//
// Whatever comes from the run gets into the page as text (textContent, fillText), never as markup.

const run = JSON.parse(document.getElementById("run").textContent);
const NS = { us: 1e3, ms: 1e6, s: 1e9 };
const MULTICAST = 1, BACKGROUND = 2, BROKEN = 4; // ORDER: packets.lua
const TWICE = 1, RULED = 2;

const byId = (id) => document.getElementById(id);

function element(tag, className, text) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  if (text !== undefined) made.textContent = text;
  return made;
}

function drawn(tag, attributes) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const name in attributes) made.setAttribute(name, attributes[name]);
  return made;
}

// ---- words --------------------------------------------------------------------------------------

// Three digits that count: 12.4 ms, 1.20 s.
function durationText(ns) {
  if (ns === 0) return "0 ms";
  const [unit, name] = ns >= NS.s ? [NS.s, "s"] : ns >= NS.ms ? [NS.ms, "ms"]
    : ns >= NS.us ? [NS.us, "\u00b5s"] : [1, "ns"];
  const value = ns / unit;
  const digits = unit === 1 || value >= 100 ? 0 : value >= 10 ? 1 : 2;
  return `${value.toFixed(digits)} ${name}`;
}

// A point in time; `step`: how close the next one could be.
function timeText(ns, step = NS.ms / 10) {
  const digits = step >= NS.s ? 0 : Math.min(9, Math.ceil(-Math.log10(step / NS.s) - 1e-9));
  return `${(ns / NS.s).toFixed(digits)} s`;
}

function countText(count) {
  if (count < 10000) return String(Math.round(count * 10) / 10);
  return count < 1e6 ? `${(count / 1e3).toFixed(1)} k` : `${(count / 1e6).toFixed(2)} M`;
}

function bytesText(bytes) {
  if (bytes < 1000) return `${bytes} B`;
  return bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}

function plural(count, word) {
  return `${countText(count)} ${word}${count === 1 ? "" : "s"}`;
}

// ---- packets ------------------------------------------------------------------------------------

function unpack(list, strings) {
  let time = 0;
  return list.map(([since, from, kind, label, layers, marks, size, messages, raw], index) => {
    time += since;
    const copies = [];
    for (let at = 0; at < raw.length; at += 3) {
      const took = raw[at + 1];
      copies.push({ to: raw[at], at: took < 0 ? null : time + took, marks: raw[at + 2],
        lost: took < 0 ? strings[-1 - took] : null });
    }
    return { index, sent: time, from, kind, label: strings[label], layers, marks, size, copies,
      messages: messages.map((message) => unpackMessage(message, strings)) };
  });
}

function unpackMessage([kind, flags, from, to, body, length, key, headers, asked], strings) {
  return { kind, flags: strings[flags], from: strings[from], to: strings[to], body: strings[body],
    length, key, headers, asked: asked || [] };
}

function median(values) {
  const sorted = Float64Array.from(values).sort();
  return sorted.length ? sorted[sorted.length >> 1] : 0;
}

// One arrow for each receiver, in the order of sending.  What was lost is drawn as if it had taken
// as long as packets take as a rule.
function arrowsOf(packets) {
  const flights = [];
  for (const packet of packets) {
    for (const copy of packet.copies) if (copy.at !== null) flights.push(copy.at - packet.sent);
  }
  const usual = median(flights) || NS.ms;
  const list = [];
  let longest = usual;
  for (const packet of packets) {
    for (const copy of packet.copies) {
      const end = copy.at === null ? packet.sent + usual : copy.at;
      longest = Math.max(longest, end - packet.sent);
      list.push({ packet, copy, from: packet.from, to: copy.to, sent: packet.sent, end });
    }
  }
  return { list, usual, longest };
}

// Which packets carry a message, or ask for it, by its key.
function carriersOf(packets) {
  const carriers = new Map();
  const add = (key, packet, asks) => {
    if (!carriers.has(key)) carriers.set(key, []);
    carriers.get(key).push({ packet, asks });
  };
  for (const packet of packets) {
    for (const message of packet.messages) {
      if (message.key >= 0) add(message.key, packet, false);
      for (const key of message.asked) add(key, packet, true);
    }
  }
  return carriers;
}

function deliveriesOf(raw) {
  const list = [], byKey = new Map();
  let time = 0;
  for (let at = 0; at < raw.length; at += 4) {
    time += raw[at];
    const delivery = { time, lane: raw[at + 1], key: raw[at + 2], delay: raw[at + 3] };
    list.push(delivery);
    if (!byKey.has(delivery.key)) byKey.set(delivery.key, []);
    byKey.get(delivery.key).push(delivery);
  }
  return { list, byKey };
}

const packets = unpack(run.packets, run.strings);
const arrows = arrowsOf(packets);
const carriers = carriersOf(packets);
const deliveries = deliveriesOf(run.deliveries);
const marks = run.marks.map(([time, kind, lane, text, label]) =>
  ({ time, kind, lane, text, label }));

// ---- what is shown ------------------------------------------------------------------------------

// Layers and lanes: those that were chosen, all if none is.
const shown = { kinds: new Set(run.kinds.map((_, index) => index)), layers: 0, lanes: new Set(),
  find: "" };
shown.kinds.delete(run.kinds.findIndex((kind) => kind.name === "heartbeat"));

function textOf(message) {
  const words = [message.body, message.from, message.to, message.flags];
  for (const [number, ...values] of message.headers) {
    const [layer, word, names] = run.templates[number];
    words.push(layer, word, ...names.map((name, at) => `${name}=${values[at]}`));
  }
  return words.join(" ");
}

function matches(packet, find) {
  if (packet.label.toLowerCase().includes(find)) return true;
  return packet.messages.some((message) => textOf(message).toLowerCase().includes(find));
}

// Which packets are shown, by index.
function visiblePackets() {
  const visible = new Uint8Array(packets.length);
  const find = shown.find.trim().toLowerCase();
  for (const packet of packets) {
    visible[packet.index] = shown.kinds.has(packet.kind)
      && (!shown.layers || (packet.layers & shown.layers) !== 0)
      && (!find || matches(packet, find)) ? 1 : 0;
  }
  return visible;
}

// The place of each lane from the left, -1 for those left out.
function lanePlaces() {
  let next = 0;
  return run.lanes.map((_, lane) => !shown.lanes.size || shown.lanes.has(lane) ? next++ : -1);
}

// ---- colours ------------------------------------------------------------------------------------

const probe = element("span");
probe.hidden = true;
document.body.append(probe);

// What a colour of the style sheet is now, light or dark.
function colour(name) {
  probe.style.color = `var(--${name})`;
  return getComputedStyle(probe).color;
}

const DASHES = { data: [], again: [9, 4], request: [2, 3], ack: [7, 3, 2, 3],
  announcement: [4, 5], control: [], heartbeat: [1, 4], other: [12, 3, 3, 3] };
const WIDTHS = { data: 1.4, again: 2, request: 2.2, ack: 1.3, announcement: 1.3, control: 2.2,
  heartbeat: 1.2, other: 1.5 };

const MEMBER_COLOURS = ["one", "two", "three", "four", "five", "six", "seven", "eight"];
const MEMBER_DASHES = ["", "7 3", "2 3", "9 3 2 3", "4 4", "12 4", "1 3", "6 2 1 2"];

// ---- small pictures -----------------------------------------------------------------------------

const GLYPHS = { view: "M8 2 14 8 8 14 2 8z", toggle: "M2 5h9L8 2m3 3L8 8M14 11H5l3-3m-3 3 3 3",
  setting: "M2 4h12M2 8h12M2 12h12M5 2v4M11 6v4M7 10v4", kill: "M3 3 13 13M13 3 3 13",
  dropped: "M8 2a6 6 0 1 0 .01 0M4 12l8-8",
  end: "M3 3h10v10H3z", pause: "M5 3v10M11 3v10", resume: "M4 3 13 8 4 13z",
  warning: "M8 2 14.5 13.5H1.5zM8 6v4", cut: "M8 1v5M8 10v5M3 8h10",
  partition: "M8 1v5M8 10v5M3 8h10", heal: "M2 8h12M8 2v12", note: "M4 8h8" };

function glyph(kind) {
  const svg = drawn("svg", { viewBox: "0 0 16 16", class: "glyph", "aria-hidden": "true" });
  const tone = { kill: "bad", dropped: "bad", end: "soft", warning: "warn", toggle: "two",
    view: "accent" }[kind];
  svg.append(drawn("path", { d: GLYPHS[kind] || GLYPHS.note, fill: "none", "stroke-width": 1.8,
    stroke: `var(--${tone || "ink"})`, "stroke-linejoin": "round", "stroke-linecap": "round" }));
  return svg;
}

function lineSample(tone, dash, width) {
  const svg = drawn("svg", { width: 26, height: 10, "aria-hidden": "true" });
  svg.append(drawn("path", { d: "M1 5h24", fill: "none", stroke: `var(--${tone})`,
    "stroke-width": width, "stroke-dasharray": dash }));
  return svg;
}
