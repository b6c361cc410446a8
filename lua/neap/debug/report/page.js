// Entry point of the report page: sets up the theme and the filters, and renders every section.

function setPressed(buttons, isPressed) {
  for (const button of buttons) button.setAttribute("aria-pressed", String(isPressed(button)));
}

// ---- Theme --------------------------------------------------------------------------------------

function setTheme(name) {
  if (name === "auto") document.documentElement.removeAttribute("data-theme");
  else document.documentElement.dataset.theme = name;
  setPressed(document.querySelectorAll("[data-theme]:not(html)"),
    (button) => button.dataset.theme === name);
  repaint();
}

function repaint() {
  readTheme();
  drawDiagram();
}

// ---- Filters ------------------------------------------------------------------------------------

function applyFilters() {
  view.visible = visiblePackets();
  const count = view.visible.reduce((sum, item) => sum + item, 0);
  const all = count === packets.length;
  byId("found").textContent = all ? ""
    : `${countText(count)} of ${plural(packets.length, "packet")}`;
  rebuildScale();
  if (!view.selected || !view.visible[view.selected.index]) select(null, false);
}

function search(text) {
  filters.find = text.trim().toLowerCase();
  setPressed(document.querySelectorAll("#lost"), () => filters.find === "lost");
  view.selected = null;
  applyFilters();
  const first = packets[view.visible.indexOf(1)];
  if (first && !arrowsInView().length) scrollToTime(first.sent);
}

// Recomputes the members' columns in the diagram after the member filter has changed.
function applyLaneFilter() {
  view.columns = laneColumns();
  view.lanes = view.columns.filter((column) => column >= 0).length;
  applyFilters();
}

// Creates a toggle button for a filter, with the tooltip `title`. It shows the element `picture`
// before the label and the number `count` after it; either may be null.
function chip(label, count, title, picture) {
  const button = element("button", "chip");
  button.type = "button";
  button.title = title;
  if (picture) button.append(picture);
  button.append(label);
  if (count !== null) button.append(element("span", "count", countText(count)));
  return button;
}

function addKindChips() {
  const counts = run.kinds.map(() => 0);
  for (const packet of packets) counts[packet.kind]++;
  for (const [number, kind] of run.kinds.entries()) {
    if (!counts[number]) continue;
    const button = chip(kind.name, counts[number], kind.doc,
      lineSample(kindColour(kind), DASHES[kind.name].join(" "), WIDTHS[kind.name] + 0.4));
    button.id = `kind-${number}`;
    setPressed([button], () => filters.kinds.has(number));
    button.addEventListener("click", () => {
      if (!filters.kinds.delete(number)) filters.kinds.add(number);
      setPressed([button], () => filters.kinds.has(number));
      applyFilters();
    });
    byId("kinds").append(button);
  }
}

function addLostChip() {
  const count = packets.filter((packet) => packet.copies.some((copy) => copy.lost)).length;
  if (!count) return;
  const button = chip("list lost", count, "Show only the packets that were lost", glyph("kill"));
  button.id = "lost";
  button.classList.add("layer");
  setPressed([button], () => false);
  button.addEventListener("click", () => {
    byId("find").value = filters.find === "lost" ? "" : "lost";
    search(byId("find").value);
  });
  byId("kinds").append(button);
}

function addLayerChips() {
  const box = byId("layers");
  if (run.layers.length) box.append(element("span", "muted", "Filter by layer"));
  for (const [number, layer] of run.layers.slice(0, MAX_LAYERS).entries()) {
    const bit = 1 << number;
    const count = packets.filter((packet) => packet.layers & bit).length;
    if (!count) continue; // The layer appears only in packets that a member sent to itself.
    const button = chip(layer.name, count, layer.doc, null);
    button.classList.add("layer");
    setPressed([button], () => false);
    button.addEventListener("click", () => {
      filters.layers ^= bit;
      setPressed([button], () => (filters.layers & bit) !== 0);
      applyFilters();
    });
    box.append(button);
  }
}

// Adds the member filter, which is hidden if there are fewer than three members.
function addLaneChips() {
  const box = byId("lanes");
  box.parentElement.hidden = run.lanes.length < 3;
  box.append(element("span", "muted", "Filter by member"));
  for (const [lane, name] of run.lanes.entries()) {
    const button = chip(name, null, "", null);
    button.classList.add("layer");
    setPressed([button], () => false);
    button.addEventListener("click", () => {
      if (!filters.lanes.delete(lane)) filters.lanes.add(lane);
      setPressed([button], () => filters.lanes.has(lane));
      applyLaneFilter();
    });
    box.append(button);
  }
}

function noteText() {
  if (!simulated) return observedNote();
  if (!packets.length) {
    return run.logged ? "No packets were sent."
      : "The packet log is disabled. Enable it with neap.sim { report = true }.";
  }
  const part = run.omitted ? `${countText(run.events)} of ` : "";
  return `${part}${plural(run.events + run.omitted, "packet")}, counted per receiver. `
    + "Time runs downwards. A cross marks a lost packet.";
}

// ---- Initialization -----------------------------------------------------------------------------

// Returns the time to which the diagram is first scrolled. In order of preference: a scenario's
// violation, the first fault or retransmission mode change, the first loss or retransmission, or
// the first message.
function initialTime() {
  const wanted = ["toggle", "kill", "pause", "cut", "partition", "repartition", "nak"];
  const mark = marks.find((item) => item.kind === "violation")
    ?? marks.find((item) => wanted.includes(item.kind) && isDrawn(item.time));
  if (mark) return mark.time;
  const kindOf = (packet) => run.kinds[packet.kind].name;
  const sent = packets.filter((packet) => ["data", "retransmission"].includes(kindOf(packet)));
  const first = sent.find((packet) => kindOf(packet) === "retransmission"
    || packet.copies.some((copy) => copy.lost)) || sent[0] || packets[0];
  return first ? first.sent : 0;
}

// Selects the packet that the address names, as in "#packet-57".
function followLink() {
  const packet = packets[location.hash.match(/^#packet-(\d+)$/)?.[1]];
  if (!packet) return;
  if (!filters.kinds.has(packet.kind)) byId(`kind-${packet.kind}`).click();
  select(packet, true);
  showTime(packet.sent);
  canvas.scrollIntoView({ block: "center" });
}

function init() {
  byId("zoom-in").addEventListener("click", () => zoom(1.6));
  byId("zoom-out").addEventListener("click", () => zoom(1 / 1.6));
  byId("zoom-all").addEventListener("click", zoomToFit);
  byId("collapse-idle").addEventListener("change", rebuildScale);
  byId("find").addEventListener("input", (event) => search(event.target.value));
  byId("find").addEventListener("keydown", (event) => { // Enter steps through the matches.
    if (event.key === "Enter") selectNext(event.shiftKey ? -1 : 1, true);
  });
  for (const button of document.querySelectorAll("button[data-theme]")) {
    button.addEventListener("click", () => setTheme(button.dataset.theme));
  }
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", repaint);
  byId("diagram-note").textContent = noteText();
  if (run.omission) byId("omission").append(warningLine(run.omission));
  readTheme();
  addKindChips();
  addLostChip();
  addLayerChips();
  addLaneChips();
  view.timeScale = diagramScale(true);
  view.width = canvas.clientWidth;
  view.height = canvas.clientHeight;
  setInitialZoom(initialTime());
  scrollToTime(initialTime());
  showDetails(null);
  if (simulated) showSummary(); else showObservedSummary();
  if (failure) showFailure();
  if (run.outcome) showOutcome();
  if (run.recent_samples) showRecentSamples(run.recent_samples);
  if (simulated) showCharts(); else showObservedCharts();
  new ResizeObserver(resizeDiagram).observe(byId("diagram").parentElement);
  new ResizeObserver(drawCharts).observe(document.querySelector("main"));
  setTheme("auto");
  followLink();
  addEventListener("hashchange", followLink);
}

init();

// Hooks for browser tests and other scripts.
window.neapReport = {
  packets, marks,
  // Scrolls to a packet, given by index, and returns the viewport position of its arrow's middle.
  // A multicast has one arrow per receiver; `copy` is the index of the one to use.
  locate(packet, copy = 0) {
    scrollToTime(packets[packet].sent);
    drawDiagram();
    const arrow = arrows.list.find((item) => item.packet.index === packet
      && item.copy === packets[packet].copies[copy]);
    const line = arrowLine(arrow), box = canvas.getBoundingClientRect();
    return { x: box.left + (line.x0 + line.x1) / 2, y: box.top + (line.y0 + line.y1) / 2 };
  },
  selected: () => view.selected && view.selected.index,
  arrowCount: () => arrowsInView().length,
  timeSpan: () => [yTime(HEADER), yTime(view.height)],
  bands: () => view.timeScale.idle.map((band) => [band.from, band.to, bandText(band)]),
  draw: drawDiagram,
};
