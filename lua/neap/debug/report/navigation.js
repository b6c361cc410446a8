// Input handling for the space-time diagram: zooming, scrolling, the minimap and packet selection.

const minimap = byId("minimap");
const minimapCtx = minimap.getContext("2d");
const tip = byId("tip");
const HIT_RADIUS = 8; // A click within this many pixels of an arrow selects it.

// ---- Zooming and scrolling ----------------------------------------------------------------------

// Multiplies the zoom by `factor`, within limits, keeping the time at canvas position `y` in place.
function zoom(factor, y = HEADER + (view.height - HEADER) / 2) {
  const anchor = (y - HEADER) / view.scale + view.top;
  const min = (view.height - HEADER - 60) / Math.max(view.timeScale.height, 1);
  const max = 200 / Math.max(1, arrows.typical / 50);
  view.scale = Math.max(Math.min(min, max), Math.min(max, view.scale * factor));
  view.top = anchor - (y - HEADER) / view.scale;
  clampView();
  redraw();
}

// Scrolls vertically. Returns false if the diagram was already at its limit.
function scrollBy(px) {
  const previous = view.top;
  view.top += px / view.scale;
  clampView();
  redraw();
  return view.top !== previous;
}

function zoomToFit() {
  view.scale = 0;
  zoom(1);
  view.top = 0;
  clampView();
}

// Sets the zoom so that the median packet transit time is 26 pixels high. If traffic near `time` is
// dense, zooms in further, up to 120 pixels, to make room for the labels.
function setInitialZoom(time) {
  const radius = 10 * arrows.typical;
  const count = lowerBound(packets, (packet) => packet.sent, time + radius)
    - lowerBound(packets, (packet) => packet.sent, time - radius);
  const scaleForLabels = 16 * count / (2 * radius); // Gives each packet's label 16 pixels.
  view.scale = Math.max(26 / arrows.typical, Math.min(120 / arrows.typical, scaleForLabels));
  zoom(1);
}

function scrollToTime(time) {
  view.top = view.timeScale.toHeight(time) - (view.height - HEADER) * 0.3 / view.scale;
  clampView();
  redraw();
}

// Shows an event in the diagram, at a zoom at which its packets can be read.
function showTime(time) {
  view.cursor = time;
  setInitialZoom(time);
  scrollToTime(time);
}

// Rebuilds the time scale after a filter or option change, keeping the same time centred.
function rebuildScale() {
  const middle = HEADER + (view.height - HEADER) / 2;
  const time = yTime(middle);
  view.timeScale = diagramScale(byId("collapse-idle").checked);
  view.top = view.timeScale.toHeight(time) - (middle - HEADER) / view.scale;
  clampView();
  updateMinimap();
  redraw();
}

// ---- Minimap ------------------------------------------------------------------------------------

// Histogram of packets over the whole simulation, with one bin per two pixels of the minimap.
let bins = [];

function updateMinimap() {
  const count = Math.max(1, Math.floor(minimap.clientHeight / 2));
  bins = Array.from({ length: count }, () => ({ all: 0, retransmission: 0, lost: 0 }));
  for (const arrow of arrows.list) {
    if (!isShown(arrow)) continue;
    const height = view.timeScale.toHeight(arrow.sent) / view.timeScale.height;
    const bin = bins[Math.min(count - 1, Math.floor(height * count))];
    bin.all++;
    if (arrow.copy.lost) bin.lost++;
    else if (run.kinds[arrow.packet.kind].name === "retransmission") bin.retransmission++;
  }
}

function drawMinimap() {
  const width = minimap.clientWidth, height = minimap.clientHeight;
  resizeCanvas(minimap, minimapCtx, width, height);
  minimapCtx.clearRect(0, 0, width, height);
  const max = Math.sqrt(Math.max(1, ...bins.map((bin) => bin.all)));
  const space = width - 10;
  const barWidth = (count) => Math.sqrt(count) / max * space;
  for (const [i, bin] of bins.entries()) {
    const bars = [[bin.all, "data"], [bin.retransmission + bin.lost, "retransmission"],
      [bin.lost, "bad"]];
    const y = i * height / bins.length;
    for (const [count, colour] of bars) {
      minimapCtx.fillStyle = theme[colour];
      if (count) minimapCtx.fillRect(2, y, Math.max(1, barWidth(count)), 1.6);
    }
  }
  for (const mark of marks) {
    if (["setting", "dropped", "state", "step"].includes(mark.kind) || !markIsShown(mark)) continue;
    minimapCtx.fillStyle = { kill: theme.bad, nak: theme.bad, violation: theme.bad,
      toggle: theme.retransmission }[mark.kind] || theme.accent;
    const y = view.timeScale.toHeight(mark.time) / view.timeScale.height * height;
    minimapCtx.fillRect(width - 8, y - 1, 6, 2.4);
  }
  const top = view.top / view.timeScale.height * height;
  const extent = Math.max(6, (view.height - HEADER) / view.scale / view.timeScale.height * height);
  minimapCtx.fillStyle = theme.ink;
  minimapCtx.globalAlpha = 0.1;
  minimapCtx.fillRect(0, top, width, extent);
  minimapCtx.globalAlpha = 1;
  minimapCtx.strokeStyle = theme.ink;
  minimapCtx.strokeRect(0.5, Math.round(top) + 0.5, width - 1, Math.round(extent));
}

function scrollFromMinimap(event) {
  const fraction = (event.clientY - minimap.getBoundingClientRect().top) / minimap.clientHeight;
  view.top = fraction * view.timeScale.height - (view.height - HEADER) / view.scale / 2;
  clampView();
  redraw();
}

minimap.addEventListener("pointerdown", (event) => {
  minimap.setPointerCapture(event.pointerId);
  scrollFromMinimap(event);
});
minimap.addEventListener("pointermove", (event) => {
  if (event.buttons) scrollFromMinimap(event);
});

// ---- Selection ----------------------------------------------------------------------------------

function distanceToSegment(x, y, { x0, y0, x1, y1 }) {
  const dx = x1 - x0, dy = y1 - y0;
  const projection = ((x - x0) * dx + (y - y0) * dy) / (dx ** 2 + dy ** 2 || 1);
  const fraction = Math.max(0, Math.min(1, projection));
  return Math.hypot(x - x0 - fraction * dx, y - y0 - fraction * dy);
}

function arrowAt(x, y) {
  let best = null, min = HIT_RADIUS;
  if (y < HEADER) return null;
  for (const arrow of arrowsInView()) {
    const distance = distanceToSegment(x, y, arrowLine(arrow));
    if (distance < min) [best, min] = [arrow, distance];
  }
  return best;
}

function markAt(x, y) {
  return marks.find((mark) => mark.lane >= 0 && markIsShown(mark)
    && Math.abs(timeY(mark.time) - y) < 9 && Math.abs(laneX(mark.lane) - x) < 10);
}

// Selects a packet (null clears the selection) and highlights the packets that carry or request the
// same messages. With `reveal`, scrolls the packet into view.
function select(packet, reveal) {
  view.selected = packet;
  view.related = new Set();
  if (packet) {
    view.related.add(packet.index);
    for (const message of packet.messages) {
      for (const key of [message.key, ...message.requested]) {
        for (const entry of packetsByKey.get(key) || []) view.related.add(entry.packet.index);
      }
    }
    if (reveal && (timeY(packet.sent) < HEADER + 20 || timeY(packet.sent) > view.height - 40)) {
      scrollToTime(packet.sent);
    }
  }
  showDetails(packet);
  // Put the selection in the URL, so that it can be shared as a link.
  history.replaceState(null, "", packet ? `#packet-${packet.index}` : "#");
  redraw();
}

// Selects the next (step 1) or previous (step -1) packet that passes the filter, starting from the
// selection or the top of the viewport. With `wrap`, continues at the other end of the run.
function selectNext(step, wrap) {
  let i = view.selected ? view.selected.index + step
    : Math.max(0, lowerBound(packets, (packet) => packet.sent, yTime(HEADER + 10)));
  for (let left = packets.length; left > 0; left--) {
    if (wrap) i = (i + packets.length) % packets.length;
    if (!packets[i] || view.visible[i]) break;
    i += step;
  }
  if (packets[i]) select(packets[i], true);
}

// ---- Pointer and keyboard -----------------------------------------------------------------------

function pointerPosition(event) {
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

function arrowTooltip(arrow) {
  const { packet, copy } = arrow;
  const to = copy.to >= 0 ? run.lanes[copy.to] : "unknown host";
  const end = copy.lost || copy.unknown
    || (packet.flags & ESTIMATED ? "arrived" : `+${durationText(copy.arrival - packet.sent)}`);
  return `${packet.label} \u00b7 ${run.lanes[packet.from]} \u2192 ${to} \u00b7 ${end}`;
}

let drag = null;

canvas.addEventListener("pointerdown", (event) => {
  canvas.setPointerCapture(event.pointerId);
  drag = { ...pointerPosition(event), top: view.top, left: view.left, moved: false };
});

canvas.addEventListener("pointermove", (event) => {
  const point = pointerPosition(event);
  if (drag) {
    drag.moved ||= Math.hypot(point.x - drag.x, point.y - drag.y) > 4;
    if (!drag.moved) return;
    canvas.classList.add("drag");
    view.top = drag.top - (point.y - drag.y) / view.scale;
    view.left = drag.left - (point.x - drag.x);
    clampView();
    redraw();
    return;
  }
  const mark = markAt(point.x, point.y);
  const arrow = mark ? null : arrowAt(point.x, point.y);
  canvas.classList.toggle("over", Boolean(arrow));
  showTip(mark ? describeMark(mark) : arrow && arrowTooltip(arrow), point);
});

canvas.addEventListener("pointerup", (event) => {
  const point = pointerPosition(event);
  if (drag && !drag.moved) select(arrowAt(point.x, point.y)?.packet || null, false);
  drag = null;
  canvas.classList.remove("drag");
});
canvas.addEventListener("pointercancel", () => { drag = null; });
canvas.addEventListener("pointerleave", () => showTip(null, { x: 0, y: 0 }));

canvas.addEventListener("wheel", (event) => {
  if (event.ctrlKey || event.metaKey) {
    event.preventDefault();
    return zoom(Math.exp(-event.deltaY * 0.004), pointerPosition(event).y);
  }
  if (Math.abs(event.deltaX) > Math.abs(event.deltaY) || event.shiftKey) {
    view.left += event.deltaX || event.deltaY;
    clampView();
    redraw();
    return event.preventDefault();
  }
  const px = event.deltaMode === 1 ? event.deltaY * 18 : event.deltaY;
  if (scrollBy(px)) event.preventDefault(); // At the diagram's ends, the page scrolls instead.
}, { passive: false });

const KEYS = { ArrowDown: () => scrollBy(60), ArrowUp: () => scrollBy(-60),
  PageDown: () => scrollBy(view.height * 0.8), PageUp: () => scrollBy(-view.height * 0.8),
  ArrowRight: () => selectNext(1), ArrowLeft: () => selectNext(-1),
  Home: () => scrollToTime(0), End: () => scrollToTime(run.now), Escape: () => select(null, false),
  "+": () => zoom(1.5), "-": () => zoom(1 / 1.5), 0: zoomToFit };

canvas.addEventListener("keydown", (event) => {
  if (!KEYS[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  KEYS[event.key]();
});

// ---- Resizing -----------------------------------------------------------------------------------

// Sizes a canvas in device pixels, so that it stays sharp on high-density displays.
function resizeCanvas(target, context, width, height) {
  const ratio = window.devicePixelRatio || 1;
  if (target.width !== Math.round(width * ratio) || target.height !== Math.round(height * ratio)) {
    target.width = Math.round(width * ratio);
    target.height = Math.round(height * ratio);
  }
  context.setTransform(ratio, 0, 0, ratio, 0, 0);
}

function resizeDiagram() {
  const time = view.height ? yTime(HEADER) : null;
  view.width = canvas.clientWidth;
  view.height = canvas.clientHeight;
  gutter = view.width < 480 ? 66 : 92;
  resizeCanvas(canvas, ctx, view.width, view.height);
  if (time !== null) view.top = view.timeScale.toHeight(time);
  clampView();
  updateMinimap();
  drawDiagram();
}
