// Draws the space-time diagram: a vertical lane per member, and an arrow per packet and receiver.
//
// To stay fast on large runs, it finds the arrows in the viewport by binary search on their send
// times, and strokes all arrows of one kind as a single path.

const HEADER = 34; // Height of the row of member names, in pixels.
const MARGIN = 48; // Pixels beside the leftmost and rightmost member lanes (vertical lines).
const MIN_LANE_GAP = 84, MAX_LANE_GAP = 460; // Pixels between the lanes of adjacent members.
const LOST_LENGTH = 0.62; // Fraction of the arrow that is drawn for a lost packet.
const UNKNOWN_RADIUS = 3.5; // Of the circle that ends an arrow if its arrival was not observed.

// The numbers of visible arrows above which labels, arrowheads and dashes are no longer drawn.
const MAX_LABELS = 1500, MAX_ARROWHEADS = 3000, MAX_DASHED = 5000;
const MAX_MOVED_LABELS = 60; // With this few arrows, a label without room moves along its arrow.

const canvas = byId("diagram");
const ctx = canvas.getContext("2d");
const view = {
  top: 0, // Vertical scroll position, in nanoseconds with idle periods collapsed (see scale.js).
  left: 0, // Horizontal scroll position, in pixels.
  scale: 1, // Zoom, in pixels per nanosecond.
  width: 0,
  height: 0,
  visible: visiblePackets(),
  columns: laneColumns(),
  lanes: run.lanes.length, // Number of members shown after filtering.
  timeScale: null,
  cursor: null, // The time of the event that the user has gone to.
  selected: null, // The selected packet, if any.
  related: new Set(), // Indexes of the packets that are highlighted with the selection.
};
let theme = {};
let gutter = 92; // Width of the time labels on the left, in pixels.

// ---- Coordinates --------------------------------------------------------------------------------

function laneGap() {
  const space = view.width - gutter - 2 * MARGIN;
  return Math.max(MIN_LANE_GAP, Math.min(MAX_LANE_GAP, space / Math.max(1, view.lanes - 1)));
}

function lanesWidth() { return laneGap() * (view.lanes - 1) + 2 * MARGIN; }

function laneX(lane) {
  const spare = Math.max(0, view.width - gutter - lanesWidth());
  return gutter + spare / 2 + MARGIN + laneGap() * view.columns[lane] - view.left;
}

// Returns the x coordinate at which a packet's arrow ends. For an unknown destination, that is
// between the lanes of two members.
function targetX(arrow) {
  return arrow.to >= 0 ? laneX(arrow.to) : laneX(arrow.from) + laneGap() * 0.4;
}

const timeY = (time) => HEADER + (view.timeScale.toHeight(time) - view.top) * view.scale;
const yTime = (y) => view.timeScale.toTime((y - HEADER) / view.scale + view.top);

function clampView() {
  const extent = (view.height - HEADER) / view.scale;
  const spare = 30 / view.scale;
  view.top = Math.max(-spare, Math.min(view.top, view.timeScale.height + spare - extent));
  if (extent > view.timeScale.height + 2 * spare) view.top = -spare;
  const wide = lanesWidth() + gutter - view.width;
  view.left = Math.max(0, Math.min(view.left, wide));
}

const isShown = (arrow) => arrow.isShown;
const markIsShown = (mark) => isDrawn(mark.time) && (mark.lane < 0 || view.columns[mark.lane] >= 0);

// Returns the packet arrows that pass the user's filters and overlap the visible time range.
function arrowsInView() {
  const from = yTime(HEADER - 20), to = yTime(view.height + 20);
  const list = [];
  const first = lowerBound(arrows.list, (arrow) => arrow.sent, from - arrows.longest);
  for (let i = first; i < arrows.list.length && arrows.list[i].sent <= to; i++) {
    const arrow = arrows.list[i];
    if (arrow.end >= from && isShown(arrow)) list.push(arrow);
  }
  return list;
}

// ---- Time axis and lanes ------------------------------------------------------------------------

// Returns the collapsed periods in the viewport, with their `top` and `bottom` in pixels.
function idleBands() {
  return view.timeScale.idle.map((gap) => ({ ...gap,
    top: HEADER + (gap.top - view.top) * view.scale,
    bottom: HEADER + (gap.bottom - view.top) * view.scale,
  })).filter(({ top, bottom, isOmitted }) => bottom >= HEADER && top <= view.height
    && (bottom - top >= 6 || isOmitted));
}

function bandText({ from, to, isOmitted }) {
  const length = durationText(to - from);
  if (isOmitted) return `${length} not shown`;
  const next = packets[lowerBound(packets, (packet) => packet.sent, from + 1)];
  if (!(next?.sent < to)) return `idle for ${length}`;
  return `${isFiltered() ? "no match" : "only heartbeats"} for ${length}`;
}

function drawIdlePeriods(bands) {
  for (const { top, bottom, isOmitted } of bands) {
    ctx.fillStyle = isOmitted ? theme.line : theme.card;
    ctx.fillRect(gutter, top, view.width - gutter, Math.max(3, bottom - top));
  }
  if (view.cursor === null) return;
  ctx.fillStyle = theme.accent;
  ctx.globalAlpha = 0.18;
  ctx.fillRect(gutter, timeY(view.cursor) - 11, view.width - gutter, 22);
  ctx.globalAlpha = 1;
}

function drawIdleLabels(bands) {
  ctx.font = `11px ${theme.font}`;
  ctx.textAlign = "left";
  for (const band of bands) {
    const { top, bottom } = band, text = bandText(band);
    const width = ctx.measureText(text).width, x = view.width - MARGIN - 10 - width;
    const y = (top + bottom) / 2;
    const hasRoom = bottom - top >= 16 || band.isOmitted;
    if (!hasRoom || !reserve(x, y, width, 0, 12)) continue;
    ctx.fillStyle = theme.card;
    ctx.fillRect(x - 3, y - 7, width + 6, 14);
    ctx.fillStyle = band.isOmitted ? theme.ink : theme.soft;
    ctx.fillText(text, x, y + 4);
  }
}

// Returns the visible [from, to] time ranges, excluding the idle periods that are drawn collapsed.
function linearSpans() {
  const from = Math.max(0, yTime(HEADER)), to = Math.min(run.now, yTime(view.height));
  const spans = [];
  let start = 0;
  for (const gap of view.timeScale.idle) {
    if (gap.from >= from && start <= to) {
      spans.push([Math.max(start, from), Math.min(gap.from, to)]);
    }
    start = gap.to;
  }
  if (start <= to) spans.push([Math.max(start, from), to]);
  return spans;
}

function drawTimes() {
  ctx.font = `11px ${theme.font}`;
  ctx.textAlign = "right";
  const step = niceStep(52 / view.scale);
  let last = HEADER - 4;
  for (const [from, to] of linearSpans()) {
    const first = Math.ceil(from / step) * step;
    const list = [];
    for (let time = first; time <= to; time += step) list.push(time);
    if (!list.length && timeY(from) - last > 30) list.push(from);
    for (const time of list) {
      const y = timeY(time);
      ctx.fillStyle = theme.line;
      ctx.fillRect(gutter - 6, Math.round(y), view.width, 1);
      if (y - last < 16 || y < HEADER + 6 || y > view.height - 8) continue;
      ctx.fillStyle = theme.soft;
      ctx.fillText(tickText(time, step), gutter - 12, y + 4);
      last = y;
    }
  }
}

// Returns each member's state changes as { from: time, state }. The state is "in" the group, "out"
// of it, or "paused".
function laneStates() {
  const lanes = run.lanes.map(() => [{ from: 0, state: run.collected ? "out" : "in" }]);
  const stateAfter = { view: "in", kill: "out", end: "out", pause: "paused", resume: "in",
    restart: "in", term: "in" };
  for (const mark of marks) {
    const spans = lanes[mark.lane], state = stateAfter[mark.kind];
    if (!spans || !state) continue;
    const last = spans[spans.length - 1];
    if (last.state === state) continue;
    if (["view", "term"].includes(mark.kind) && last.state === "paused") continue;
    spans.push({ from: mark.time, state });
  }
  return lanes;
}

const states = laneStates();

function drawLanes() {
  for (const [lane, spans] of states.entries()) {
    if (view.columns[lane] < 0) continue;
    const x = Math.round(laneX(lane)) + 0.5;
    for (const [i, span] of spans.entries()) {
      const next = spans[i + 1];
      const from = Math.max(HEADER, timeY(span.from));
      const to = Math.min(view.height, timeY(next ? next.from : view.timeScale.height * 1e3));
      if (to <= from) continue;
      ctx.strokeStyle = span.state === "out" ? theme.line : theme.soft;
      ctx.lineWidth = span.state === "paused" ? 7 : 1.5;
      ctx.globalAlpha = span.state === "paused" ? 0.35 : 1;
      ctx.setLineDash(span.state === "out" ? [3, 5] : span.state === "paused" ? [3, 3] : []);
      ctx.beginPath();
      ctx.moveTo(x, from);
      ctx.lineTo(x, to);
      ctx.stroke();
    }
  }
  ctx.globalAlpha = 1;
  ctx.setLineDash([]);
}

function drawNames() {
  ctx.fillStyle = theme.card;
  ctx.fillRect(0, 0, view.width, HEADER - 2);
  ctx.fillStyle = theme.line;
  ctx.fillRect(0, HEADER - 2, view.width, 1);
  ctx.textAlign = "center";
  ctx.font = `600 13px ${theme.font}`;
  ctx.fillStyle = theme.ink;
  for (const [lane, name] of run.lanes.entries()) {
    if (view.columns[lane] < 0) continue;
    const x = laneX(lane), reach = laneGap() / 2 - 6;
    if (x < gutter - 8 || x > view.width - 12) continue;
    const left = Math.max(4, x - reach), right = Math.min(view.width - 4, x + reach);
    const text = elideMiddle(name, right - left), half = ctx.measureText(text).width / 2;
    ctx.fillText(text, Math.max(left + half, Math.min(x, right - half)), HEADER - 12);
  }
}

// Shortens a name to `space` pixels by removing its middle, since names often share a prefix.
function elideMiddle(name, space) {
  let length = name.length, text = name;
  while (length > 2 && ctx.measureText(text).width > space) {
    length--;
    text = `${name.slice(0, Math.floor(length / 2))}\u2026${name.slice(-Math.ceil(length / 2))}`;
  }
  return text;
}

// Shortens a text to `space` pixels by removing its end.
function elideEnd(text, space) {
  if (ctx.measureText(text).width <= space) return text;
  let length = Math.floor(text.length * space / ctx.measureText(text).width);
  while (length > 0 && ctx.measureText(`${text.slice(0, length)}\u2026`).width > space) length--;
  return length > 0 ? `${text.slice(0, length)}\u2026` : "";
}

// ---- Arrows -------------------------------------------------------------------------------------

// Returns the canvas coordinates of an arrow. A lost packet stops short of its receiver.
function arrowLine(arrow) {
  const x0 = laneX(arrow.from), y0 = timeY(arrow.sent);
  const x1 = targetX(arrow), y1 = timeY(arrow.end);
  if (!arrow.copy.lost) return { x0, y0, x1, y1 };
  return { x0, y0, x1: x0 + (x1 - x0) * LOST_LENGTH, y1: y0 + (y1 - y0) * LOST_LENGTH };
}

function arrowHead(line) {
  const angle = Math.atan2(line.y1 - line.y0, line.x1 - line.x0);
  for (const rotation of [-0.42, 0.42]) {
    ctx.moveTo(line.x1, line.y1);
    ctx.lineTo(line.x1 - 8 * Math.cos(angle + rotation), line.y1 - 8 * Math.sin(angle + rotation));
  }
}

function strokeKind(kind, list, total) {
  const name = run.kinds[kind].name;
  ctx.strokeStyle = theme[name];
  ctx.lineWidth = WIDTHS[name] * (total > MAX_DASHED ? 0.5 : 1);
  ctx.setLineDash(total > MAX_DASHED ? [] : DASHES[name]);
  ctx.beginPath();
  for (const arrow of list) {
    const line = arrowLine(arrow);
    ctx.moveTo(line.x0, line.y0);
    ctx.lineTo(line.x1, line.y1);
  }
  ctx.stroke();
  ctx.setLineDash([]);
  if (total > MAX_ARROWHEADS) return;
  ctx.beginPath();
  for (const arrow of list) if (arrow.copy.arrival !== null) arrowHead(arrowLine(arrow));
  ctx.stroke();
  ctx.beginPath();
  for (const arrow of list) {
    if (!arrow.copy.unknown) continue;
    const { x1, y1 } = arrowLine(arrow);
    ctx.moveTo(x1 + UNKNOWN_RADIUS, y1);
    ctx.arc(x1, y1, UNKNOWN_RADIUS, 0, 7);
  }
  ctx.fillStyle = theme.inset;
  ctx.fill();
  ctx.stroke();
}

function drawCrosses(list) {
  const many = list.length > MAX_DASHED;
  const half = many ? 3 : 5;
  ctx.strokeStyle = theme.bad;
  ctx.lineWidth = many ? 1.2 : 2.2;
  ctx.beginPath();
  for (const arrow of list) {
    if (!arrow.copy.lost) continue;
    const { x1, y1 } = arrowLine(arrow);
    ctx.moveTo(x1 - half, y1 - half);
    ctx.lineTo(x1 + half, y1 + half);
    ctx.moveTo(x1 + half, y1 - half);
    ctx.lineTo(x1 - half, y1 + half);
  }
  ctx.stroke();
}

function drawArrows(list, alpha) {
  const byKind = run.kinds.map(() => []);
  for (const arrow of list) byKind[arrow.packet.kind].push(arrow);
  ctx.lineJoin = "round";
  ctx.globalAlpha = alpha;
  for (let kind = byKind.length - 1; kind >= 0; kind--) {
    if (byKind[kind].length) strokeKind(kind, byKind[kind], list.length);
  }
  ctx.globalAlpha = Math.max(alpha, alpha < 0.3 ? 0.3 : 0.7);
  drawCrosses(list);
  ctx.globalAlpha = 1;
}

// ---- Arrow labels -------------------------------------------------------------------------------

const CELL_WIDTH = 6, CELL_HEIGHT = 2; // Resolution of the test for overlapping labels, in pixels.
const occupied = new Set(); // The cells that marks and labels cover in the current frame.

// Returns the cells under a strip whose centre line starts at (x, y) and extends by (dx, dy).
function cellsUnder(x, y, dx, dy, height) {
  const cells = [], steps = Math.ceil(Math.abs(dx) / CELL_WIDTH) || 1;
  for (let i = 0; i <= steps; i++) {
    const column = Math.floor((x + dx * i / steps) / CELL_WIDTH);
    const middle = y + dy * i / steps, top = Math.floor((middle - height / 2) / CELL_HEIGHT);
    for (let row = top; row * CELL_HEIGHT < middle + height / 2; row++) {
      cells.push(row * 65536 + column);
    }
  }
  return cells;
}

function occupy(cells) { for (const cell of cells) occupied.add(cell); }

// Occupies a strip (see cellsUnder) for a label. Returns false if it is not free, or if it would
// extend into the row of names, the column of times or past an edge.
function reserve(x, y, dx, dy, height) {
  if (Math.min(x, x + dx) < gutter - 4 || Math.max(x, x + dx) > view.width - 6) return false;
  if (Math.min(y, y + dy) - height / 2 < HEADER) return false;
  if (Math.max(y, y + dy) + height / 2 > view.height - 1) return false;
  const cells = cellsUnder(x, y, dx, dy, height);
  if (cells.some((cell) => occupied.has(cell))) return false;
  occupy(cells);
  return true;
}

// A multicast has one arrow per receiver but only one label. Picks the arrow to label for each
// packet: the one to the receiver drawn nearest to the sender, preferring the right-hand side.
function arrowsToLabel(list) {
  const best = new Map();
  for (const arrow of list) {
    const previous = best.get(arrow.packet.index);
    const distance = Math.abs(arrow.to - arrow.from) + (arrow.to < arrow.from ? 0.5 : 0);
    if (!previous || distance < previous.distance) {
      best.set(arrow.packet.index, { arrow, distance });
    }
  }
  return [...best.values()].map(({ arrow }) => arrow);
}

// Draws an arrow's label and returns true, unless it would overlap a mark or another label.
// It begins at the fraction `start` of the arrow.
function drawLabel(arrow, bold, note, start = 0) {
  const line = arrowLine(arrow);
  line.x0 += (line.x1 - line.x0) * start;
  line.y0 += (line.y1 - line.y0) * start;
  const right = line.x1 >= line.x0;
  const slope = Math.atan2(line.y1 - line.y0, Math.abs(line.x1 - line.x0));
  // An arrow can point upwards, if the clocks of two captures disagree.
  const isSteep = Math.abs(slope) > 0.7, rotation = isSteep ? 0 : slope;
  const space = Math.min(laneGap() - 30, Math.hypot(line.x1 - line.x0, line.y1 - line.y0) - 20);
  ctx.font = `${bold ? 600 : 400} 11.5px ${theme.font}`;
  const text = elideEnd(note ?? arrow.packet.label, Math.max(space, 60));
  const { width, actualBoundingBoxAscent: ascent, actualBoundingBoxDescent: descent } =
    ctx.measureText(text);
  const y = isSteep ? 4 : -4, sign = right ? 1 : -1;
  // The label starts clear of the icon of a mark on the sender's lane.
  const x = line.x0 + sign * 16, rise = 16 * Math.tan(rotation);
  const dx = sign * width * Math.cos(rotation), dy = width * Math.sin(rotation);
  const offset = y + (descent - ascent) / 2; // From the arrow to the label's centre line.
  const height = (ascent + descent) / Math.cos(rotation)
    + CELL_WIDTH * Math.abs(Math.tan(rotation));
  if (!reserve(x - sign * offset * Math.sin(rotation), line.y0 + rise + offset * Math.cos(rotation),
    dx, dy, height)) return false;
  ctx.save();
  ctx.translate(x, line.y0 + rise);
  ctx.rotate(right ? rotation : -rotation);
  ctx.textAlign = right ? "left" : "right";
  ctx.strokeStyle = theme.inset;
  ctx.lineWidth = 4;
  ctx.lineJoin = "round";
  ctx.strokeText(text, 0, y);
  ctx.fillStyle = theme.ink;
  ctx.fillText(text, 0, y);
  ctx.restore();
  return true;
}

// Labels the packet arrows. Skips a label that would overlap the previous one beside its sender.
function drawLabels(list) {
  if (list.length > MAX_LABELS) return;
  // A copy starts where its original does, so its label is drawn from the middle of its arrow.
  for (const arrow of list) if (arrow.copy.flags & DUPLICATE) drawLabel(arrow, true, "copy", 0.5);
  // A rule can take messages out of a packet. The lost part and the rest then share one line.
  const isPart = (arrow) => arrow.copy.flags & MODIFIED;
  for (const arrow of list) {
    if (isPart(arrow) && arrow.copy.lost) drawLabel(arrow, true, `${arrow.packet.label} lost`, 0.7);
  }
  const last = new Map();
  for (const arrow of arrowsToLabel(list)) {
    const side = arrow.from * 2 + (arrow.to > arrow.from ? 1 : 0);
    const y = timeY(arrow.sent);
    if (y < HEADER || (isPart(arrow) && arrow.copy.lost)) continue;
    if (isPart(arrow)) drawLabel(arrow, false, undefined, 0.7);
    else if (y - (last.get(side) ?? -100) >= 15 && drawLabel(arrow, false)) last.set(side, y);
    else if (list.length <= MAX_MOVED_LABELS) drawLabel(arrow, false, undefined, 0.4);
  }
}

// ---- Marks --------------------------------------------------------------------------------------

function markPath(kind, x, y) {
  const path = new Path2D();
  const moved = new DOMMatrix().translate(x - 8, y - 8);
  path.addPath(new Path2D(GLYPHS[kind] || GLYPHS.note), moved);
  return path;
}

const markX = (mark) => mark.lane < 0 ? gutter + 12 : laneX(mark.lane);

function drawMark(mark, y) {
  const wide = mark.lane < 0, x = markX(mark);
  if (wide) {
    ctx.strokeStyle = mark.kind === "violation" ? theme.bad : theme.soft;
    ctx.setLineDash(mark.kind === "violation" ? [] : [6, 4]);
    ctx.lineWidth = 1;
    ctx.strokeRect(gutter, Math.round(y) + 0.5, view.width, 0);
    ctx.setLineDash([]);
  }
  ctx.fillStyle = theme.card;
  ctx.beginPath();
  ctx.arc(x, y, 10, 0, 7);
  ctx.fill();
  ctx.strokeStyle = { kill: theme.bad, dropped: theme.bad, nak: theme.bad, warning: theme.warn,
    violation: theme.bad, toggle: theme.retransmission, view: theme.accent }[mark.kind] || theme.ink;
  ctx.lineWidth = 2;
  ctx.stroke(markPath(mark.kind, x, y));
  occupy(cellsUnder(x - 8, y, 16, 0, 16));
}

// Tests whether a line passes through the box of a mark's label.
function crossesLabel({ x0, y0, x1, y1 }, left, width, y) {
  const from = Math.max(left, Math.min(x0, x1)), to = Math.min(left + width, Math.max(x0, x1));
  const heights = [from, to].map((x) => y0 + (y1 - y0) * (x - x0) / (x1 - x0));
  return from < to && Math.min(...heights) < y + 10 && Math.max(...heights) > y - 10;
}

// Draws a mark's label beside its icon, if there is a place that no arrow in `lines` crosses.
function drawMarkLabel(mark, markY, lines) {
  const x = markX(mark);
  ctx.font = `600 11px ${theme.font}`;
  ctx.textAlign = "left";
  const text = elideEnd(markLabel(mark), mark.lane < 0 ? view.width - gutter - 60 : laneGap() - 42);
  const width = ctx.measureText(text).width;
  const places = (lines.length ? [0, -12, 12] : [0])
    .flatMap((dy) => [[x + 15, markY + dy], [x - width - 23, markY + dy]]);
  const [left, y] = places.find(([at, top]) =>
    !lines.some((line) => crossesLabel(line, at, width + 8, top))
    && reserve(at, top, width + 8, 0, 17)) ?? [];
  if (left === undefined) return;
  ctx.fillStyle = theme.card;
  ctx.globalAlpha = 0.9;
  ctx.fillRect(left, y - 9, width + 8, 17);
  ctx.globalAlpha = 1;
  ctx.fillStyle = theme.ink;
  ctx.fillText(text, left + 4, y + 4);
}

// Returns the short text drawn next to the icon of a timeline event, such as a view change.
function markLabel(mark) {
  if (mark.kind === "view") {
    const id = mark.label;
    return laneGap() < 140 ? id.replace(/^.*\|/, "|") : `view ${id}`;
  }
  if (mark.kind === "term") return describeMark(mark);
  if (mark.kind === "toggle") return mark.label;
  if (mark.kind === "dropped") return `dropped ${mark.label}`;
  if (mark.kind === "nak") return laneGap() < 140 ? mark.label : `missing ${mark.label}`;
  if (["warning", "state", "step"].includes(mark.kind)) return mark.text;
  return mark.lane < 0 ? describeMark(mark) : markName(mark);
}

// Draws the icons of the marks in the viewport. Returns them as [mark, y], for their labels.
function drawMarks() {
  const drawn = [];
  const first = lowerBound(marks, (mark) => mark.time, yTime(HEADER - 20));
  const last = new Map();
  for (let i = first; i < marks.length; i++) {
    const y = timeY(marks[i].time);
    if (y > view.height + 20) break;
    if (y < HEADER - 10 || !markIsShown(marks[i])) continue;
    const previous = last.get(marks[i].lane) ?? -100;
    if (y - previous < 7 || (marks[i].lane >= 0 && laneX(marks[i].lane) < gutter)) continue;
    drawMark(marks[i], y);
    last.set(marks[i].lane, y);
    drawn.push([marks[i], y]);
  }
  return drawn;
}

// ---- Selection ----------------------------------------------------------------------------------

// Highlights the selected packet, its related packets and the deliveries of its messages.
function drawSelection(list) {
  const copies = list.filter((arrow) => arrow.packet === view.selected);
  ctx.strokeStyle = theme.accent;
  ctx.globalAlpha = 0.25;
  ctx.lineWidth = 9;
  ctx.lineCap = "round";
  ctx.beginPath();
  for (const arrow of copies) {
    const line = arrowLine(arrow);
    ctx.moveTo(line.x0, line.y0);
    ctx.lineTo(line.x1, line.y1);
  }
  ctx.stroke();
  ctx.globalAlpha = 1;
  ctx.lineCap = "butt";
  const related = list.filter((arrow) => view.related.has(arrow.packet.index));
  drawArrows(related, 1);
  for (const arrow of arrowsToLabel(copies)) drawLabel(arrow, true);
  for (const arrow of arrowsToLabel(related)) {
    if (arrow.packet !== view.selected) drawLabel(arrow, false);
  }
  for (const message of view.selected.messages) {
    for (const key of [message.key, ...message.requested]) {
      for (const delivery of deliveries.byKey.get(key) || []) drawDelivery(delivery);
    }
  }
}

function drawDelivery(delivery) {
  if (view.columns[delivery.lane] < 0) return;
  const x = laneX(delivery.lane), y = timeY(delivery.time);
  ctx.fillStyle = theme.good;
  ctx.beginPath();
  ctx.moveTo(x, y - 6);
  ctx.lineTo(x + 6, y);
  ctx.lineTo(x, y + 6);
  ctx.lineTo(x - 6, y);
  ctx.fill();
}

// ---- Rendering ----------------------------------------------------------------------------------

function readTheme() {
  theme = { font: getComputedStyle(document.body).fontFamily };
  for (const name of ["card", "inset", "line", "ink", "soft", "accent", "good", "bad", "warn"]) {
    theme[name] = resolveColour(name);
  }
  for (const kind of run.kinds) theme[kind.name] = resolveColour(kindColour(kind));
}

function drawDiagram() {
  const list = arrowsInView(), bands = idleBands();
  ctx.clearRect(0, 0, view.width, view.height);
  drawIdlePeriods(bands);
  drawTimes();
  ctx.save(); // Lanes that are scrolled to the left must not cross the times.
  ctx.beginPath();
  ctx.rect(gutter - 8, 0, view.width, view.height);
  ctx.clip();
  drawLanes();
  if (view.selected) {
    drawArrows(list.filter((arrow) => !view.related.has(arrow.packet.index)), 0.22);
  } else {
    drawArrows(list, Math.max(0.12, Math.min(1, 2500 / list.length)));
  }
  occupied.clear();
  const drawn = drawMarks();
  if (view.selected) {
    drawSelection(list);
  } else {
    // The events of a failure are also in a table, so their labels give way to the packets.
    if (run.failure) drawLabels(list);
    const lines = run.failure || list.length <= MAX_MOVED_LABELS ? list.map(arrowLine) : [];
    for (const [mark, y] of drawn) drawMarkLabel(mark, y, lines);
    if (!run.failure) drawLabels(list);
  }
  drawIdleLabels(bands);
  ctx.restore();
  drawNames();
  drawMinimap();
}

let redrawPending = false;

// Schedules drawDiagram, at most once per animation frame.
function redraw() {
  if (redrawPending) return;
  redrawPending = true;
  requestAnimationFrame(() => {
    redrawPending = false;
    drawDiagram();
  });
}
