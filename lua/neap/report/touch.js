// touch: moving about in the diagram, the map beside it, and choosing packets.

const map = byId("map");
const mapPen = map.getContext("2d");
const tip = byId("tip");
const CLICK = 8; // px from an arrow that still mean it

// ---- moving -------------------------------------------------------------------------------------

function zoom(factor, y = HEAD + (view.height - HEAD) / 2) {
  const at = (y - HEAD) / view.scale + view.top;
  const least = (view.height - HEAD - 60) / Math.max(view.scaleOf.height, 1);
  const most = 200 / Math.max(1, arrows.usual / 50);
  view.scale = Math.max(Math.min(least, most), Math.min(most, view.scale * factor));
  view.top = at - (y - HEAD) / view.scale;
  clampView();
  redraw();
}

function scrollBy(px) {
  const before = view.top;
  view.top += px / view.scale;
  clampView();
  redraw();
  return view.top !== before;
}

function showAll() {
  view.scale = 0;
  zoom(1);
  view.top = 0;
  clampView();
}

// So that an arrow falls by about 26 px, and packets around this time leave each other room.
function usualZoom(time) {
  const around = 10 * arrows.usual;
  const count = firstFrom(packets, (packet) => packet.sent, time + around)
    - firstFrom(packets, (packet) => packet.sent, time - around);
  view.scale = Math.max(26 / arrows.usual, Math.min(120 / arrows.usual, 16 * count / (2 * around)));
  zoom(1);
}

function showTime(time) {
  view.top = view.scaleOf.toHeight(time) - (view.height - HEAD) * 0.3 / view.scale;
  clampView();
  redraw();
}

// What is shown has changed, or whether quiet times are skipped: the same time stays in the middle.
function scaleAgain() {
  const middle = HEAD + (view.height - HEAD) / 2;
  const time = yTime(middle);
  view.scaleOf = makeScale(byId("squeeze").checked);
  view.top = view.scaleOf.toHeight(time) - (middle - HEAD) / view.scale;
  clampView();
  fillMap();
  redraw();
}

// ---- the map: where there is how much, and what is in sight -------------------------------------

let bins = [];

function fillMap() {
  const count = Math.max(1, Math.floor(map.clientHeight / 2));
  bins = Array.from({ length: count }, () => ({ all: 0, again: 0, lost: 0 }));
  for (const arrow of arrows.list) {
    if (!isShown(arrow)) continue;
    const height = view.scaleOf.toHeight(arrow.sent) / view.scaleOf.height;
    const bin = bins[Math.min(count - 1, Math.floor(height * count))];
    bin.all++;
    if (arrow.copy.at === null) bin.lost++;
    else if (run.kinds[arrow.packet.kind].name === "again") bin.again++;
  }
}

function drawMap() {
  const width = map.clientWidth, height = map.clientHeight;
  sharpen(map, mapPen, width, height);
  mapPen.clearRect(0, 0, width, height);
  const most = Math.sqrt(Math.max(1, ...bins.map((bin) => bin.all)));
  const room = width - 10;
  const part = (count) => Math.sqrt(count) / most * room;
  for (const [at, bin] of bins.entries()) {
    for (const [count, tone] of [[bin.all, "data"], [bin.again + bin.lost, "again"],
      [bin.lost, "bad"]]) {
      mapPen.fillStyle = tones[tone];
      if (count) mapPen.fillRect(2, at * height / bins.length, Math.max(1, part(count)), 1.6);
    }
  }
  for (const mark of marks) {
    if (["setting", "dropped"].includes(mark.kind) || !markIsShown(mark)) continue;
    mapPen.fillStyle = mark.kind === "kill" ? tones.bad : mark.kind === "toggle" ? tones.again
      : tones.accent;
    const y = view.scaleOf.toHeight(mark.time) / view.scaleOf.height * height;
    mapPen.fillRect(width - 8, y - 1, 6, 2.4);
  }
  const top = view.top / view.scaleOf.height * height;
  const seen = Math.max(6, (view.height - HEAD) / view.scale / view.scaleOf.height * height);
  mapPen.fillStyle = tones.ink;
  mapPen.globalAlpha = 0.1;
  mapPen.fillRect(0, top, width, seen);
  mapPen.globalAlpha = 1;
  mapPen.strokeStyle = tones.ink;
  mapPen.strokeRect(0.5, Math.round(top) + 0.5, width - 1, Math.round(seen));
}

function moveByMap(event) {
  const part = (event.clientY - map.getBoundingClientRect().top) / map.clientHeight;
  view.top = part * view.scaleOf.height - (view.height - HEAD) / view.scale / 2;
  clampView();
  redraw();
}

map.addEventListener("pointerdown", (event) => {
  map.setPointerCapture(event.pointerId);
  moveByMap(event);
});
map.addEventListener("pointermove", (event) => {
  if (event.buttons) moveByMap(event);
});

// ---- choosing -----------------------------------------------------------------------------------

function distance(x, y, { x0, y0, x1, y1 }) {
  const length = (x1 - x0) ** 2 + (y1 - y0) ** 2 || 1;
  const part = Math.max(0, Math.min(1, ((x - x0) * (x1 - x0) + (y - y0) * (y1 - y0)) / length));
  return Math.hypot(x - x0 - part * (x1 - x0), y - y0 - part * (y1 - y0));
}

function arrowAt(x, y) {
  let best = null, least = CLICK;
  if (y < HEAD) return null;
  for (const arrow of inSight()) {
    const far = distance(x, y, endOf(arrow));
    if (far < least) [best, least] = [arrow, far];
  }
  return best;
}

function markAt(x, y) {
  return marks.find((mark) => mark.lane >= 0 && markIsShown(mark)
    && Math.abs(timeY(mark.time) - y) < 9 && Math.abs(laneX(mark.lane) - x) < 10);
}

// A packet, and every other one that carries or asks for the same messages.
function choose(packet, move) {
  view.chosen = packet;
  view.related = new Set();
  if (packet) {
    view.related.add(packet.index);
    for (const message of packet.messages) {
      for (const key of [message.key, ...message.asked]) {
        for (const carrier of carriers.get(key) || []) view.related.add(carrier.packet.index);
      }
    }
    if (move && (timeY(packet.sent) < HEAD + 20 || timeY(packet.sent) > view.height - 40)) {
      showTime(packet.sent);
    }
  }
  showDetails(packet);
  history.replaceState(null, "", packet ? `#packet-${packet.index}` : "#"); // To be passed on.
  redraw();
}

// The next packet that is shown, from the chosen one or from the first in sight; `around`: behind
// the last one it begins anew.
function chooseNext(step, around) {
  let at = view.chosen ? view.chosen.index + step
    : Math.max(0, firstFrom(packets, (packet) => packet.sent, yTime(HEAD + 10)));
  for (let left = packets.length; left > 0; left--) {
    if (around) at = (at + packets.length) % packets.length;
    if (!packets[at] || view.visible[at]) break;
    at += step;
  }
  if (packets[at]) choose(packets[at], true);
}

// ---- the pointer --------------------------------------------------------------------------------

function placeIn(event) {
  const box = canvas.getBoundingClientRect();
  return { x: event.clientX - box.left, y: event.clientY - box.top };
}

function showTip(text, { x, y }) {
  tip.hidden = !text;
  if (!text) return;
  tip.textContent = text;
  tip.style.left = `${Math.min(x + 14, Math.max(8, view.width - tip.offsetWidth - 8))}px`;
  tip.style.top = `${Math.min(y + 16, view.height - tip.offsetHeight - 8)}px`;
}

function tipOf(arrow) {
  const { packet, copy } = arrow;
  const to = copy.to >= 0 ? run.lanes[copy.to] : "nobody";
  const end = copy.lost ? copy.lost : `+${durationText(copy.at - packet.sent)}`;
  return `${packet.label} \u00b7 ${run.lanes[packet.from]} \u2192 ${to} \u00b7 ${end}`;
}

let drag = null;

canvas.addEventListener("pointerdown", (event) => {
  canvas.setPointerCapture(event.pointerId);
  drag = { ...placeIn(event), top: view.top, left: view.left, moved: false };
});

canvas.addEventListener("pointermove", (event) => {
  const place = placeIn(event);
  if (drag) {
    drag.moved ||= Math.hypot(place.x - drag.x, place.y - drag.y) > 4;
    if (!drag.moved) return;
    canvas.classList.add("drag");
    view.top = drag.top - (place.y - drag.y) / view.scale;
    view.left = drag.left - (place.x - drag.x);
    clampView();
    redraw();
    return;
  }
  const mark = markAt(place.x, place.y);
  const arrow = mark ? null : arrowAt(place.x, place.y);
  canvas.classList.toggle("over", Boolean(arrow));
  showTip(mark ? `${mark.kind} ${mark.text}` : arrow && tipOf(arrow), place);
});

canvas.addEventListener("pointerup", (event) => {
  const place = placeIn(event);
  if (drag && !drag.moved) choose(arrowAt(place.x, place.y)?.packet || null, false);
  drag = null;
  canvas.classList.remove("drag");
});
canvas.addEventListener("pointercancel", () => { drag = null; });
canvas.addEventListener("pointerleave", () => showTip(null, { x: 0, y: 0 }));

canvas.addEventListener("wheel", (event) => {
  if (event.ctrlKey || event.metaKey) {
    event.preventDefault();
    return zoom(Math.exp(-event.deltaY * 0.004), placeIn(event).y);
  }
  if (Math.abs(event.deltaX) > Math.abs(event.deltaY) || event.shiftKey) {
    view.left += event.deltaX || event.deltaY;
    clampView();
    redraw();
    return event.preventDefault();
  }
  const px = event.deltaMode === 1 ? event.deltaY * 18 : event.deltaY;
  if (scrollBy(px)) event.preventDefault(); // At its end the page goes on.
}, { passive: false });

const KEYS = { ArrowDown: () => scrollBy(60), ArrowUp: () => scrollBy(-60),
  PageDown: () => scrollBy(view.height * 0.8), PageUp: () => scrollBy(-view.height * 0.8),
  ArrowRight: () => chooseNext(1), ArrowLeft: () => chooseNext(-1),
  Home: () => showTime(0), End: () => showTime(run.now), Escape: () => choose(null, false),
  "+": () => zoom(1.5), "-": () => zoom(1 / 1.5), 0: showAll };

canvas.addEventListener("keydown", (event) => {
  if (!KEYS[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  KEYS[event.key]();
});

// ---- size ---------------------------------------------------------------------------------------

function sharpen(target, context, width, height) {
  const ratio = window.devicePixelRatio || 1;
  if (target.width !== Math.round(width * ratio) || target.height !== Math.round(height * ratio)) {
    target.width = Math.round(width * ratio);
    target.height = Math.round(height * ratio);
  }
  context.setTransform(ratio, 0, 0, ratio, 0, 0);
}

function resizeDiagram() {
  const time = view.height ? yTime(HEAD) : null;
  view.width = canvas.clientWidth;
  view.height = canvas.clientHeight;
  gutter = view.width < 480 ? 66 : 92;
  sharpen(canvas, pen, view.width, view.height);
  if (time !== null) view.top = view.scaleOf.toHeight(time);
  clampView();
  fillMap();
  drawDiagram();
}
