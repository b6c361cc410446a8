// diagram: members as lanes, time downwards, packets as slanted arrows.
//
// Only what is in sight is drawn, found by its time of sending; arrows of one kind are one path.
// With very many in sight, heads and dashes are left out, and words where they would overlap.

const HEAD = 34;          // px of the names above
const EDGE = 48;          // px beside the first and the last lane
const LANE_LEAST = 84;    // px between lanes
const LABELS_MOST = 1500; // arrows in sight that still have words
const DASHES_MOST = 5000, HEADS_MOST = 3000;

const canvas = byId("diagram");
const pen = canvas.getContext("2d");
const view = { top: 0, scale: 1, left: 0, width: 0, height: 0, visible: visiblePackets(),
  places: lanePlaces(), lanes: run.lanes.length, scaleOf: null, chosen: null, related: new Set() };
let tones = {};
let gutter = 92; // px of the times on the left

// ---- places -------------------------------------------------------------------------------------

function laneGap() {
  const room = view.width - gutter - 2 * EDGE;
  return Math.max(LANE_LEAST, Math.min(460, room / Math.max(1, view.lanes - 1)));
}

function lanesWidth() { return laneGap() * (view.lanes - 1) + 2 * EDGE; }

function laneX(lane) {
  const spare = Math.max(0, view.width - gutter - lanesWidth());
  return gutter + spare / 2 + EDGE + laneGap() * view.places[lane] - view.left;
}

// Where an arrow ends that nobody was there for.
function targetX(arrow) {
  return arrow.to >= 0 ? laneX(arrow.to) : laneX(arrow.from) + laneGap() * 0.4;
}

const timeY = (time) => HEAD + (view.scaleOf.toHeight(time) - view.top) * view.scale;
const yTime = (y) => view.scaleOf.toTime((y - HEAD) / view.scale + view.top);

function clampView() {
  const seen = (view.height - HEAD) / view.scale;
  const spare = 30 / view.scale;
  view.top = Math.max(-spare, Math.min(view.top, view.scaleOf.height + spare - seen));
  if (seen > view.scaleOf.height + 2 * spare) view.top = -spare;
  const wide = lanesWidth() + gutter - view.width;
  view.left = Math.max(0, Math.min(view.left, wide));
}

// An arrow whose packet is not left out, and both of its lanes are there.
function isShown({ packet, from, to }) {
  return view.visible[packet.index] === 1 && view.places[from] >= 0
    && (to < 0 || view.places[to] >= 0);
}

const markIsShown = (mark) => mark.lane < 0 || view.places[mark.lane] >= 0;

// Arrows that touch the times in sight, those left out excepted.
function inSight() {
  const from = yTime(HEAD - 20), to = yTime(view.height + 20);
  const list = [];
  const first = firstFrom(arrows.list, (arrow) => arrow.sent, from - arrows.longest);
  for (let at = first; at < arrows.list.length && arrows.list[at].sent <= to; at++) {
    const arrow = arrows.list[at];
    if (arrow.end >= from && isShown(arrow)) list.push(arrow);
  }
  return list;
}

// ---- times and lanes ----------------------------------------------------------------------------

function drawQuiet() {
  pen.font = `11px ${tones.font}`;
  for (const gap of view.scaleOf.quiet) {
    const top = HEAD + (gap.top - view.top) * view.scale;
    const bottom = HEAD + (gap.bottom - view.top) * view.scale;
    if (bottom < HEAD || top > view.height || bottom - top < 6) continue;
    pen.fillStyle = tones.card;
    pen.fillRect(gutter, top, view.width - gutter, bottom - top);
    if (bottom - top < 16) continue;
    pen.fillStyle = tones.soft;
    pen.textAlign = "right";
    pen.fillText(`${durationText(gap.to - gap.from)} quiet`, view.width - 10,
      (top + bottom) / 2 + 4);
  }
}

// Pieces of time in sight that go on evenly: between quiet times.
function evenPieces() {
  const from = Math.max(0, yTime(HEAD)), to = Math.min(run.now, yTime(view.height));
  const pieces = [];
  let start = 0;
  for (const gap of view.scaleOf.quiet) {
    if (gap.from >= from && start <= to) {
      pieces.push([Math.max(start, from), Math.min(gap.from, to)]);
    }
    start = gap.to;
  }
  if (start <= to) pieces.push([Math.max(start, from), to]);
  return pieces;
}

function drawTimes() {
  pen.font = `11px ${tones.font}`;
  pen.textAlign = "right";
  const step = niceStep(52 / view.scale);
  let last = HEAD - 4;
  for (const [from, to] of evenPieces()) {
    const first = Math.ceil(from / step) * step;
    const list = [];
    for (let time = first; time <= to; time += step) list.push(time);
    if (!list.length && timeY(from) - last > 30) list.push(from);
    for (const time of list) {
      const y = timeY(time);
      pen.fillStyle = tones.line;
      pen.fillRect(gutter - 6, Math.round(y), view.width, 1);
      if (y - last < 16 || y < HEAD + 6) continue;
      pen.fillStyle = tones.soft;
      pen.fillText(timeText(time, step / 10).replace(/0 s$/, " s"), gutter - 12, y + 4);
      last = y;
    }
  }
}

// How each lane is over time: pieces of "out", "in", "paused".
function laneStates() {
  const lanes = run.lanes.map(() => [{ from: 0, state: run.watched ? "out" : "in" }]);
  const become = { view: "in", kill: "out", end: "out", pause: "paused", resume: "in" };
  for (const mark of marks) {
    const pieces = lanes[mark.lane], state = become[mark.kind];
    if (!pieces || !state) continue;
    const last = pieces[pieces.length - 1];
    if (last.state === state || (mark.kind === "view" && last.state === "paused")) continue;
    pieces.push({ from: mark.time, state });
  }
  return lanes;
}

const states = laneStates();

function drawLanes() {
  for (const [lane, pieces] of states.entries()) {
    if (view.places[lane] < 0) continue;
    const x = Math.round(laneX(lane)) + 0.5;
    for (const [at, piece] of pieces.entries()) {
      const next = pieces[at + 1];
      const from = Math.max(HEAD, timeY(piece.from));
      const to = Math.min(view.height, next ? timeY(next.from) : timeY(view.scaleOf.height * 1e3));
      if (to <= from) continue;
      pen.strokeStyle = piece.state === "out" ? tones.line : tones.soft;
      pen.lineWidth = piece.state === "paused" ? 7 : 1.5;
      pen.globalAlpha = piece.state === "paused" ? 0.35 : 1;
      pen.setLineDash(piece.state === "out" ? [3, 5] : piece.state === "paused" ? [3, 3] : []);
      pen.beginPath();
      pen.moveTo(x, from);
      pen.lineTo(x, to);
      pen.stroke();
    }
  }
  pen.globalAlpha = 1;
  pen.setLineDash([]);
}

function drawNames() {
  pen.fillStyle = tones.card;
  pen.fillRect(0, 0, view.width, HEAD - 2);
  pen.fillStyle = tones.line;
  pen.fillRect(0, HEAD - 2, view.width, 1);
  pen.textAlign = "center";
  pen.font = `600 13px ${tones.font}`;
  pen.fillStyle = tones.ink;
  for (const [lane, name] of run.lanes.entries()) {
    if (view.places[lane] < 0) continue;
    pen.fillText(fittedName(name, laneGap() - 12), laneX(lane), HEAD - 12);
  }
}

// A name that is too long loses its middle: its end often is what tells it from others.
function fittedName(name, room) {
  let length = name.length, text = name;
  while (length > 2 && pen.measureText(text).width > room) {
    length--;
    text = `${name.slice(0, Math.floor(length / 2))}\u2026${name.slice(-Math.ceil(length / 2))}`;
  }
  return text;
}

function fitted(text, room) {
  if (pen.measureText(text).width <= room) return text;
  let length = Math.floor(text.length * room / pen.measureText(text).width);
  while (length > 0 && pen.measureText(`${text.slice(0, length)}\u2026`).width > room) length--;
  return length > 0 ? `${text.slice(0, length)}\u2026` : "";
}

// ---- arrows -------------------------------------------------------------------------------------

// A lost one ends on its way.
function endOf(arrow) {
  const x0 = laneX(arrow.from), y0 = timeY(arrow.sent);
  const x1 = targetX(arrow), y1 = timeY(arrow.end);
  if (arrow.copy.at !== null) return { x0, y0, x1, y1 };
  return { x0, y0, x1: x0 + (x1 - x0) * 0.62, y1: y0 + (y1 - y0) * 0.62 };
}

function arrowHead(line) {
  const angle = Math.atan2(line.y1 - line.y0, line.x1 - line.x0);
  for (const turn of [-0.42, 0.42]) {
    pen.moveTo(line.x1, line.y1);
    pen.lineTo(line.x1 - 8 * Math.cos(angle + turn), line.y1 - 8 * Math.sin(angle + turn));
  }
}

function strokeKind(kind, list, all) {
  const name = run.kinds[kind].name;
  pen.strokeStyle = tones[name];
  pen.lineWidth = WIDTHS[name] * (all > DASHES_MOST ? 0.5 : 1);
  pen.setLineDash(all > DASHES_MOST ? [] : DASHES[name]);
  pen.beginPath();
  for (const arrow of list) {
    const line = endOf(arrow);
    pen.moveTo(line.x0, line.y0);
    pen.lineTo(line.x1, line.y1);
  }
  pen.stroke();
  pen.setLineDash([]);
  if (all > HEADS_MOST) return;
  pen.beginPath();
  for (const arrow of list) if (arrow.copy.at !== null) arrowHead(endOf(arrow));
  pen.stroke();
}

function drawCrosses(list) {
  const many = list.length > DASHES_MOST;
  const half = many ? 3 : 5;
  pen.strokeStyle = tones.bad;
  pen.lineWidth = many ? 1.2 : 2.2;
  pen.beginPath();
  for (const arrow of list) {
    if (arrow.copy.at !== null) continue;
    const { x1, y1 } = endOf(arrow);
    pen.moveTo(x1 - half, y1 - half);
    pen.lineTo(x1 + half, y1 + half);
    pen.moveTo(x1 + half, y1 - half);
    pen.lineTo(x1 - half, y1 + half);
  }
  pen.stroke();
}

function drawArrows(list, alpha) {
  const byKind = run.kinds.map(() => []);
  for (const arrow of list) byKind[arrow.packet.kind].push(arrow);
  pen.lineJoin = "round";
  pen.globalAlpha = alpha;
  for (let kind = byKind.length - 1; kind >= 0; kind--) {
    if (byKind[kind].length) strokeKind(kind, byKind[kind], list.length);
  }
  pen.globalAlpha = Math.max(alpha, alpha < 0.3 ? 0.3 : 0.7);
  drawCrosses(list);
  pen.globalAlpha = 1;
}

// ---- words on arrows ----------------------------------------------------------------------------

// The copy of each packet that goes to the nearest lane carries its words.
function labelled(list) {
  const best = new Map();
  for (const arrow of list) {
    const before = best.get(arrow.packet.index);
    const far = Math.abs(arrow.to - arrow.from) + (arrow.to < arrow.from ? 0.5 : 0);
    if (!before || far < before.far) best.set(arrow.packet.index, { arrow, far });
  }
  return [...best.values()].map(({ arrow }) => arrow);
}

function drawLabel(arrow, bold) {
  const line = endOf(arrow);
  const right = line.x1 >= line.x0;
  const slope = Math.atan2(line.y1 - line.y0, Math.abs(line.x1 - line.x0));
  const turn = slope > 0.7 ? 0 : slope;
  const room = Math.min(laneGap() - 30, Math.hypot(line.x1 - line.x0, line.y1 - line.y0) - 20);
  pen.font = `${bold ? 600 : 400} 11.5px ${tones.font}`;
  const text = fitted(arrow.packet.label, Math.max(room, 60));
  pen.save();
  pen.translate(line.x0 + (right ? 10 : -10), line.y0);
  pen.rotate(right ? turn : -turn);
  pen.textAlign = right ? "left" : "right";
  pen.strokeStyle = tones.sunk;
  pen.lineWidth = 4;
  pen.lineJoin = "round";
  const y = slope > 0.7 ? 4 : -4;
  pen.strokeText(text, 0, y);
  pen.fillStyle = tones.ink;
  pen.fillText(text, 0, y);
  pen.restore();
}

function drawLabels(list) {
  if (list.length > LABELS_MOST) return;
  const last = new Map();
  for (const arrow of labelled(list)) {
    const place = arrow.from * 2 + (arrow.to > arrow.from ? 1 : 0);
    const y = timeY(arrow.sent);
    if (y - (last.get(place) ?? -100) < 15 || y < HEAD) continue;
    last.set(place, y);
    drawLabel(arrow, false);
  }
}

// ---- marks --------------------------------------------------------------------------------------

function markPath(kind, x, y) {
  const path = new Path2D();
  const moved = new DOMMatrix().translate(x - 8, y - 8);
  path.addPath(new Path2D(GLYPHS[kind] || GLYPHS.note), moved);
  return path;
}

function drawMark(mark, y, words) {
  const wide = mark.lane < 0;
  const x = wide ? gutter + 12 : laneX(mark.lane);
  if (wide) {
    pen.strokeStyle = tones.soft;
    pen.setLineDash([6, 4]);
    pen.lineWidth = 1;
    pen.strokeRect(gutter, Math.round(y) + 0.5, view.width, 0);
    pen.setLineDash([]);
  }
  pen.fillStyle = tones.card;
  pen.beginPath();
  pen.arc(x, y, 10, 0, 7);
  pen.fill();
  pen.strokeStyle = { kill: tones.bad, dropped: tones.bad, warning: tones.warn,
    toggle: tones.again, view: tones.accent }[mark.kind] || tones.ink;
  pen.lineWidth = 2;
  pen.stroke(markPath(mark.kind, x, y));
  if (!words) return;
  pen.font = `600 11px ${tones.font}`;
  pen.textAlign = "left";
  const text = fitted(markWords(mark), wide ? view.width - gutter - 60 : laneGap() - 30);
  const width = pen.measureText(text).width;
  const left = x + width + 24 > view.width ? x - width - 20 : x + 12;
  pen.fillStyle = tones.card;
  pen.globalAlpha = 0.9;
  pen.fillRect(left, y - 9, width + 8, 17);
  pen.globalAlpha = 1;
  pen.fillStyle = tones.ink;
  pen.fillText(text, left + 4, y + 4);
}

// The few words of a mark that stand in the picture.
function markWords(mark) {
  if (mark.kind === "view") {
    const id = mark.label;
    return laneGap() < 140 ? id.replace(/^.*\|/, "|") : `view ${id}`;
  }
  if (mark.kind === "toggle") return mark.label;
  if (mark.kind === "kill") return "killed";
  if (mark.kind === "end") return "closed";
  if (mark.kind === "dropped") return `dropped ${mark.label}`;
  if (mark.kind === "warning") return mark.text;
  return mark.lane < 0 ? `${mark.kind} ${mark.text}` : mark.kind;
}

function drawMarks() {
  const first = firstFrom(marks, (mark) => mark.time, yTime(HEAD - 20));
  const last = new Map();
  for (let at = first; at < marks.length; at++) {
    const y = timeY(marks[at].time);
    if (y > view.height + 20) break;
    if (y < HEAD - 10 || !markIsShown(marks[at])) continue;
    const before = last.get(marks[at].lane) ?? -100;
    if (y - before >= 7) drawMark(marks[at], y, y - before > 18 && !view.chosen);
    if (y - before >= 7) last.set(marks[at].lane, y);
  }
}

// ---- the chosen one -----------------------------------------------------------------------------

function drawChosen(list) {
  const own = list.filter((arrow) => arrow.packet === view.chosen);
  pen.strokeStyle = tones.accent;
  pen.globalAlpha = 0.25;
  pen.lineWidth = 9;
  pen.lineCap = "round";
  pen.beginPath();
  for (const arrow of own) {
    const line = endOf(arrow);
    pen.moveTo(line.x0, line.y0);
    pen.lineTo(line.x1, line.y1);
  }
  pen.stroke();
  pen.globalAlpha = 1;
  pen.lineCap = "butt";
  const related = list.filter((arrow) => view.related.has(arrow.packet.index));
  drawArrows(related, 1);
  for (const arrow of labelled(related)) drawLabel(arrow, arrow.packet === view.chosen);
  for (const message of view.chosen.messages) {
    for (const key of [message.key, ...message.asked]) {
      for (const delivery of deliveries.byKey.get(key) || []) drawDelivery(delivery);
    }
  }
}

function drawDelivery(delivery) {
  if (view.places[delivery.lane] < 0) return;
  const x = laneX(delivery.lane), y = timeY(delivery.time);
  pen.fillStyle = tones.good;
  pen.beginPath();
  pen.moveTo(x, y - 6);
  pen.lineTo(x + 6, y);
  pen.lineTo(x, y + 6);
  pen.lineTo(x - 6, y);
  pen.fill();
}

// ---- all of it ----------------------------------------------------------------------------------

function readTones() {
  tones = { font: getComputedStyle(document.body).fontFamily };
  for (const name of ["card", "sunk", "line", "ink", "soft", "accent", "good", "bad", "warn",
    ...run.kinds.map((kind) => kind.name)]) tones[name] = colour(name);
}

function drawDiagram() {
  const list = inSight();
  pen.clearRect(0, 0, view.width, view.height);
  drawQuiet();
  drawTimes();
  drawLanes();
  if (view.chosen) {
    drawArrows(list.filter((arrow) => !view.related.has(arrow.packet.index)), 0.22);
  } else {
    drawArrows(list, Math.max(0.12, Math.min(1, 2500 / list.length)));
    drawLabels(list);
  }
  drawMarks();
  if (view.chosen) drawChosen(list);
  drawNames();
  drawMap();
}

let asked = false;
function redraw() {
  if (asked) return;
  asked = true;
  requestAnimationFrame(() => {
    asked = false;
    drawDiagram();
  });
}
