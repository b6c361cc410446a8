// Creates elements and formats values, for the report of a run and for that of a comparison.

const NS = { us: 1e3, ms: 1e6, s: 1e9 };
const MEMBER_COLOURS = ["one", "two", "three", "four", "five", "six", "seven", "eight"];

const byId = (id) => document.getElementById(id);

function element(tag, className, text) {
  const node = document.createElement(tag);
  if (className) node.className = className;
  if (text !== undefined) node.textContent = text;
  return node;
}

function svgNode(tag, attributes) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const name in attributes) node.setAttribute(name, attributes[name]);
  return node;
}

// ---- Formatting ---------------------------------------------------------------------------------

// Formats a duration with three significant digits: "12.4 ms", "1.20 s".
function durationText(ns) {
  if (ns === 0) return "0 ms";
  const [unit, name] = ns >= NS.s ? [NS.s, "s"] : ns >= NS.ms ? [NS.ms, "ms"]
    : ns >= NS.us ? [NS.us, "\u00b5s"] : [1, "ns"];
  const value = ns / unit;
  const digits = unit === 1 || value >= 100 ? 0 : value >= 10 ? 1 : 2;
  return `${value.toFixed(digits)} ${name}`;
}

// Formats a time in seconds, with enough decimals to distinguish times that are `step` apart.
function timeText(ns, step = NS.ms / 10) {
  const digits = step >= NS.s ? 0 : Math.min(9, Math.ceil(-Math.log10(step / NS.s) - 1e-9));
  return `${(ns / NS.s).toFixed(digits)} s`;
}

// Formats a time on an axis, without a long run of zeros.
function tickText(ns, step) { return timeText(ns, step).replace(/(\.\d{3,}?)0{3,} /, "$1 "); }

function countText(count) {
  if (count > 0 && count < 0.1) return String(Number(count.toPrecision(1)));
  if (count < 10000) return String(Math.round(count * 10) / 10);
  return count < 1e6 ? `${(count / 1e3).toFixed(1)} k` : `${(count / 1e6).toFixed(2)} M`;
}

function bytesText(bytes) {
  if (bytes < 1000) return `${bytes} B`;
  return bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}

function plural(count, noun) {
  return `${countText(count)} ${noun}${count === 1 ? "" : "s"}`;
}
