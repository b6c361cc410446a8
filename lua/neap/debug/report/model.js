// Unpacks the embedded run data (see init.lua and packets.lua), and defines the filter state and
// the styles that the other scripts share. Times are in nanoseconds.
//
// Strings from the run are untrusted. Insert them with textContent or fillText, never as markup.

const run = JSON.parse(document.getElementById("run").textContent);

const simulated = run.source === "simulation";

// Constants for unpacking packets, defined in packets.lua. The first four are flags of a packet,
// and the next three are flags of one receiver's copy. MAX_LAYERS is the width of a layer bit mask.
const { MULTICAST, BACKGROUND, MALFORMED, ESTIMATED, DUPLICATE, MODIFIED, UNKNOWN,
  MAX_LAYERS } = run.constants;

// ---- Packets ------------------------------------------------------------------------------------

// Converts encoded packets to objects. A packet has one copy per receiver. A lost copy has a null
// `arrival` and the reason in `lost`. If its fate was not observed, the reason is in `unknown`.
function unpackPackets(list, strings) {
  let time = 0;
  return list.map(([delta, from, kind, label, layers, flags, size, messages, raw], index) => {
    time += delta;
    const copies = [];
    for (let i = 0; i < raw.length; i += 3) {
      const transit = raw[i + 1], reason = transit < 0 ? strings[-1 - transit] : null;
      const isUnknown = raw[i + 2] & UNKNOWN;
      copies.push({ to: raw[i], arrival: transit < 0 ? null : time + transit, flags: raw[i + 2],
        lost: isUnknown ? null : reason, unknown: isUnknown ? reason : null });
    }
    return { index, sent: time, from, kind, label: strings[label], layers, flags, size, copies,
      messages: messages.map((message) => unpackMessage(message, strings)) };
  });
}

function unpackMessage([kind, flags, from, to, body, length, key, headers, requested], strings) {
  return { kind, flags: strings[flags], from: strings[from], to: strings[to], body: strings[body],
    length, key, headers, requested: requested || [] };
}

function median(values) {
  const sorted = Float64Array.from(values).sort();
  return sorted.length ? sorted[sorted.length >> 1] : 0;
}

// Returns a length for arrows if no transit time was measured. It is short enough that most arrows
// end before the next member sends, which may be a response.
function assumedTransit(packets) {
  const gaps = packets.slice(1).flatMap((packet, i) =>
    packet.from === packets[i].from ? [] : [packet.sent - packets[i].sent]);
  const short = Float64Array.from(gaps).sort()[gaps.length >> 2];
  return Math.max(10 * NS.us, Math.min(NS.ms, short ?? NS.ms));
}

// Builds one diagram arrow per packet and receiver, sorted by send time. Also returns the median
// (`typical`) and longest transit times. A lost packet is drawn as if it took the median time.
function buildArrows(packets) {
  const transits = [];
  for (const packet of packets) {
    for (const copy of packet.copies) {
      if (copy.arrival === null || packet.flags & ESTIMATED) continue;
      transits.push(copy.arrival - packet.sent);
    }
  }
  const typical = simulated ? median(transits) || NS.ms
    : Math.max(median(transits), assumedTransit(packets) / (transits.length ? 10 : 1));
  const list = [];
  let longest = typical;
  for (const packet of packets) {
    for (const copy of packet.copies) {
      const end = copy.arrival === null ? packet.sent + typical : copy.arrival;
      longest = Math.max(longest, end - packet.sent);
      list.push({ packet, copy, from: packet.from, to: copy.to, sent: packet.sent, end,
        isShown: true });
    }
  }
  return { list, typical, longest };
}

// Maps each message key (an id for sender, destination and seqno) to the packets that carry the
// message or request its retransmission.
function indexByKey(packets) {
  const packetsByKey = new Map();
  const add = (key, packet, isRequest) => {
    if (!packetsByKey.has(key)) packetsByKey.set(key, []);
    packetsByKey.get(key).push({ packet, isRequest });
  };
  for (const packet of packets) {
    for (const message of packet.messages) {
      if (message.key >= 0) add(message.key, packet, false);
      for (const key of message.requested) add(key, packet, true);
    }
  }
  return packetsByKey;
}

// Unpacks the flat array of deliveries from delays.lua into objects.
function unpackDeliveries(raw) {
  const list = [];
  let time = 0;
  for (let i = 0; i < raw.length; i += 4) {
    time += raw[i];
    list.push({ time, lane: raw[i + 1], key: raw[i + 2], delay: raw[i + 3] });
  }
  return list;
}

// Packets do not show deliveries. Returns instead the first arrival of each message at each member,
// if the first transmission was observed and no earlier copy may have arrived unobserved.
function firstArrivals() {
  const list = [];
  for (const [key, uses] of packetsByKey) {
    const sends = uses.filter((use) => !use.isRequest).map((use) => use.packet), first = sends[0];
    if (!first || first.flags & ESTIMATED) continue;
    if (run.kinds[first.messages.find((item) => item.key === key).kind].name !== "data") continue;
    const done = new Set([first.from]);
    for (const copy of sends.flatMap((packet) => packet.copies)) {
      if (copy.lost || done.has(copy.to)) continue;
      done.add(copy.to);
      if (copy.unknown) continue;
      list.push({ time: copy.arrival, lane: copy.to, key, delay: copy.arrival - first.sent });
    }
  }
  return list;
}

function groupByKey(list) {
  const byKey = new Map();
  for (const delivery of list) {
    if (!byKey.has(delivery.key)) byKey.set(delivery.key, []);
    byKey.get(delivery.key).push(delivery);
  }
  return { list, byKey };
}

const packets = unpackPackets(run.packets, run.strings);
const arrows = buildArrows(packets);
const packetsByKey = indexByKey(packets);
const deliveries = groupByKey(simulated ? unpackDeliveries(run.deliveries) : firstArrivals());
const marks = run.marks.map(([time, kind, lane, text, label]) =>
  ({ time, kind, lane, text, label }));
if (run.failure) {
  for (const { times, kind, members, text, cause } of run.failure.rows) {
    if (kind !== "state") continue;
    for (const name of members) {
      marks.push({ time: times[name], kind, lane: run.lanes.indexOf(name),
        text: text.slice(cause?.length) });
    }
  }
  marks.push({ time: run.failure.at, kind: "violation", lane: -1, text: run.failure.summary });
}
if (run.outcome?.failure) {
  const { time, text } = run.outcome.failure;
  if (time <= run.now) marks.push({ time, kind: "violation", lane: -1, text: text.split("\n")[0] });
}
marks.sort((a, b) => a.time - b.time);

// Returns true unless the diagram omits the packets around `time`.
function isDrawn(time) {
  const [from, to] = run.gaps[lowerBound(run.gaps, (gap) => gap[1], time)] ?? [];
  return !(time < to && (time > from || from === 0));
}

// ---- Filters ------------------------------------------------------------------------------------

// The user's diagram filters. An empty `layers` mask or `lanes` (members) set selects everything.
// Heartbeats are hidden initially.
const filters = { kinds: new Set(run.kinds.map((_, index) => index)), layers: 0, lanes: new Set(),
  find: "" };
const HEARTBEAT = run.kinds.findIndex((kind) => kind.name === "heartbeat");
filters.kinds.delete(HEARTBEAT);

// Tests whether the filters hide more than heartbeats.
function isFiltered() {
  return filters.layers || filters.lanes.size || filters.find
    || run.kinds.some((_, kind) => kind !== HEARTBEAT && !filters.kinds.has(kind));
}

function searchText(message) {
  const terms = [message.body, message.from, message.to, message.flags];
  for (const [number, ...values] of message.headers) {
    const [layer, type, names] = run.templates[number];
    terms.push(layer, type, ...names.map((name, i) => `${name}=${values[i]}`));
  }
  return terms.join(" ");
}

// Tests whether a packet has a message such as "msg 2". Its label may list that as "msg 1..3".
function hasNumber(packet, name, number) {
  const isInRange = (range) => {
    const [first, last = first] = range.split("..").map(Number);
    return number >= first && number <= last;
  };
  const isInLabel = (part) => {
    const [, words, ranges] = part.match(/^(.*?) ([\d. ]+)$/) ?? [];
    return ` ${words}`.endsWith(` ${name}`) && ranges.split(" ").some(isInRange);
  };
  const isInHeader = ([template, ...values]) => {
    const [, type, names] = run.templates[template];
    return type === name && values[names.indexOf("seqno")] === number;
  };
  return packet.label.toLowerCase().split(", ").some(isInLabel)
    || packet.messages.some((message) => message.headers.some(isInHeader));
}

// Returns a test(packet, copy) for a search. The words for losses, NAKs and the kinds of packet
// stand for those. Any other text is looked for in labels, headers, bodies and causes of loss.
function searchTest(find) {
  const word = find.replace(/s$/, ""), kind = run.kinds.findIndex(({ name }) => name === word);
  if (["lost", "loss", "dropped"].includes(find)) return (_, copy) => copy.lost !== null;
  if (word === "nak") return (packet) => packet.messages.some((item) => item.requested.length);
  if (kind >= 0) {
    return (packet) => packet.kind === kind || packet.messages.some((item) => item.kind === kind);
  }
  const [, name, number] = find.match(/^(.+) #?(\d+)$/) ?? [];
  const pattern = new RegExp(RegExp.escape(find) + (name ? "(?!\\d)" : ""), "i");
  const matches = packets.map((packet) => name && hasNumber(packet, name, Number(number))
    || pattern.test(packet.label)
    || packet.messages.some((item) => pattern.test(searchText(item))));
  return (packet, copy) => matches[packet.index] || pattern.test(copy.lost ?? "");
}

// A single chosen member keeps all its packets. Several keep those between them.
function passesLaneFilter({ from, to }) {
  const { lanes } = filters;
  if (lanes.size === 1) return lanes.has(from) || lanes.has(to);
  return !lanes.size || (lanes.has(from) && (to < 0 || lanes.has(to)));
}

// Sets `isShown` of each arrow. Returns an array, indexed by packet, with 1 for each packet that
// has an arrow which passes the filters. A search includes heartbeats.
function visiblePackets() {
  const visible = new Uint8Array(packets.length);
  const test = filters.find && searchTest(filters.find);
  for (const arrow of arrows.list) {
    const { packet, copy } = arrow;
    arrow.isShown = (filters.kinds.has(packet.kind) || (test && packet.kind === HEARTBEAT))
      && (!filters.layers || (packet.layers & filters.layers) !== 0)
      && passesLaneFilter(arrow) && (!test || test(packet, copy));
    if (arrow.isShown) visible[packet.index] = 1;
  }
  return visible;
}

// Returns each member's column in the diagram, counted from the left, or -1 if it is filtered out.
function laneColumns() {
  let next = 0;
  const { lanes } = filters;
  return run.lanes.map((_, lane) => lanes.size < 2 || lanes.has(lane) ? next++ : -1);
}

// ---- Colours and line styles --------------------------------------------------------------------

const swatch = element("span");
swatch.hidden = true;
document.body.append(swatch);

// Resolves a CSS colour variable for the current theme, because a canvas cannot use var().
function resolveColour(name) {
  swatch.style.color = `var(--${name})`;
  return getComputedStyle(swatch).color;
}

const DASHES = { data: [], retransmission: [9, 4], request: [2, 3], ack: [7, 3, 2, 3],
  announcement: [4, 5], control: [], heartbeat: [1, 4], other: [12, 3, 3, 3] };
const WIDTHS = { data: 1.4, retransmission: 2, request: 2.2, ack: 1.3, announcement: 1.3,
  control: 2.2, heartbeat: 1.2, other: 1.5 };

// Returns the name of a kind's colour variable. Users' header types take CUSTOM_COLOURS in turn,
// and then repeat them with dashes.
function kindColour({ name, custom }) {
  return custom === undefined ? name : CUSTOM_COLOURS[custom % CUSTOM_COLOURS.length];
}

const CUSTOM_COLOURS = ["five", "three", "two", "four", "seven", "one"];
for (const { name, custom } of run.kinds.filter((kind) => kind.custom !== undefined)) {
  DASHES[name] = [[], [9, 4], [2, 3], [7, 3, 2, 3]][Math.floor(custom / CUSTOM_COLOURS.length)];
  WIDTHS[name] = 1.6;
}

const MEMBER_DASHES = ["", "7 3", "2 3", "9 3 2 3", "4 4", "12 4", "1 3", "6 2 1 2"];

// ---- Marks and icons ----------------------------------------------------------------------------

// Display names for the kinds of timeline event. Other kinds are displayed unchanged.
const MARK_NAMES = { toggle: "mode change", setting: "parameter change", set: "network settings",
  drop: "drop rule", kill: "killed", end: "closed", pause: "paused", resume: "resumed",
  nak: "is missing", restart: "restarted", step: "", state: "", violation: "" };

// Members of a raft stack have terms instead of views.
const hasTerms = marks.some((mark) => mark.kind === "term");

const markName = (mark) => MARK_NAMES[mark.kind] ?? mark.kind;
const describeMark = (mark) => [markName(mark), mark.text].filter(Boolean).join(" ");

// Icons by kind of timeline event, as SVG paths on a 16 x 16 grid. `note` is the fallback.
const GLYPHS = { view: "M8 2 14 8 8 14 2 8z", toggle: "M2 5h9L8 2m3 3L8 8M14 11H5l3-3m-3 3 3 3",
  setting: "M2 4h12M2 8h12M2 12h12M5 2v4M11 6v4M7 10v4", kill: "M3 3 13 13M13 3 3 13",
  nak: "M5 5.5a3 3 0 1 1 3 3v2M8 13v1", unknown: "M8 4.5a3.5 3.5 0 1 0 .01 0",
  dropped: "M8 2a6 6 0 1 0 .01 0M4 12l8-8",
  end: "M3 3h10v10H3z", pause: "M5 3v10M11 3v10", resume: "M4 3 13 8 4 13z",
  warning: "M8 2 14.5 13.5H1.5zM8 6v4", cut: "M8 1v5M8 10v5M3 8h10",
  partition: "M8 1v5M8 10v5M3 8h10", heal: "M2 8h12M8 2v12", note: "M4 8h8",
  state: "M8 5.5a2.5 2.5 0 1 0 .01 0", step: "M5 3l5 5-5 5", violation: "M10 1 4 9h8l-6 6",
  term: "M4 14V2h9l-2 3 2 3H4", restart: "M13 8a5 5 0 1 1-2-4M11 1v3H8" };
GLYPHS.repartition = GLYPHS.partition;
GLYPHS.misses = GLYPHS.kill;

function glyph(kind) {
  const svg = svgNode("svg", { viewBox: "0 0 16 16", class: "glyph", "aria-hidden": "true" });
  const colour = { kill: "bad", misses: "bad", dropped: "bad", nak: "bad", end: "soft",
    warning: "warn", violation: "bad", toggle: "two", view: "accent", term: "accent" }[kind];
  svg.append(svgNode("path", { d: GLYPHS[kind] || GLYPHS.note, fill: "none", "stroke-width": 1.8,
    stroke: `var(--${colour || "ink"})`, "stroke-linejoin": "round", "stroke-linecap": "round" }));
  return svg;
}

// Returns an SVG sample of a line style, for a legend.
function lineSample(colour, dash, width) {
  const svg = svgNode("svg", { width: 26, height: 10, "aria-hidden": "true" });
  svg.append(svgNode("path", { d: "M1 5h24", fill: "none", stroke: `var(--${colour})`,
    "stroke-width": width, "stroke-dasharray": dash }));
  return svg;
}
