// Piecewise linear time scales that collapse idle periods. A scale maps a time to a "height": the
// position along the axis, in nanoseconds, after the idle periods have been shortened.
//
//     time     |--a--|.......................|--b--|
//     height   |--a--|..|--b--|

// Returns the time scale of the space-time diagram. A period whose packets the page omits, and with
// `collapseIdle` a long one without arrows, takes the space of 6 * the median transit time.
function diagramScale(collapseIdle) {
  const size = arrows.typical * 6;
  const end = Math.max(run.now + (simulated ? 0 : arrows.typical), arrows.typical);
  // The last packets before an omitted period still need room for their arrows.
  const omitted = run.gaps.map(([from, to]) => ({ from: from && from + arrows.typical, to, size,
    isOmitted: true })).filter(({ from, to }) => from < to);
  const idle = [...omitted];
  if (collapseIdle) {
    const times = [...busyTimes(isShown), ...omitted.flatMap(({ from, to }) => [from, to]), end];
    let previous = 0;
    for (const time of Float64Array.from(times).filter((item) => item <= end).sort()) {
      if (time - previous > size * 1.5 && isDrawn((previous + time) / 2)) {
        idle.push({ from: previous, to: time, size });
      }
      previous = time;
    }
  }
  return buildScale(end, idle.sort((a, b) => a.from - b.from));
}

// Returns the sorted, distinct times at which something happened: every timeline event, and the
// send and arrival of each packet arrow for which include(arrow) is true.
function busyTimes(include) {
  const times = [];
  for (const arrow of arrows.list) if (include(arrow)) times.push(arrow.sent, arrow.end);
  for (const mark of marks) if (isDrawn(mark.time)) times.push(mark.time);
  return Float64Array.from(times).sort().reduce((list, time) => {
    if (list[list.length - 1] !== time) list.push(time);
    return list;
  }, []);
}

// Returns the sample times at which any counter had changed since the previous sample.
function changeTimes() {
  const { times, metrics, members } = run.samples;
  const counters = metrics.map((metric, i) => metric.counter ? i : -1).filter((i) => i >= 0);
  return times.filter((_, i) => i > 0 && members.some((member) =>
    counters.some((number) => member.series[number][i] !== member.series[number][i - 1])));
}

// Returns the charts' time scale. An idle period wider than 1/25 of the axis shrinks to 1/60 of it.
// Collapsing one period makes the others relatively wider, so the calculation is repeated.
function chartScale() {
  const end = Math.max(run.now, 1);
  if (!simulated) return buildScale(end, []); // A real network has traffic in every period.
  const times = [...busyTimes(({ packet }) => !(packet.flags & BACKGROUND)), ...changeTimes(), end]
    .filter((time) => time <= end).sort((a, b) => a - b);
  let scale = buildScale(end, []);
  for (let round = 0; round < 8; round++) {
    const idle = [];
    let previous = 0;
    for (const time of times) {
      if (time - previous > scale.height / 25 && isDrawn((previous + time) / 2)) {
        idle.push({ from: previous, to: time, size: Math.min(time - previous, scale.height / 60) });
      }
      previous = time;
    }
    scale = buildScale(end, idle);
  }
  return scale;
}

// Builds a mapping between times from 0 to `end` and axis positions. `idle` lists, in order, the
// periods { from, to, size } to shorten to length `size`. Each period gets the fields `top` and
// `bottom`, the axis positions of its ends.
function buildScale(end, idle) {
  const times = [0], heights = [0];
  const add = (time, height) => {
    times.push(time);
    heights.push(height);
  };
  for (const gap of idle) {
    const last = times.length - 1;
    if (gap.from > times[last]) add(gap.from, heights[last] + gap.from - times[last]);
    gap.top = heights[heights.length - 1];
    gap.bottom = gap.top + gap.size;
    add(gap.to, gap.bottom);
  }
  const last = times.length - 1;
  if (end > times[last]) add(end, heights[last] + end - times[last]);
  return {
    idle,
    height: heights[heights.length - 1],
    toHeight: (time) => interpolate(times, heights, time),
    toTime: (height) => interpolate(heights, times, height),
  };
}

// Evaluates the polyline through the points (xs[i], ys[i]) at x. `xs` must be ascending.
function interpolate(xs, ys, x) {
  let low = 0, high = xs.length - 1;
  if (high < 1) return x;
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if (xs[middle] <= x) low = middle; else high = middle;
  }
  return ys[low] + (x - xs[low]) * (ys[high] - ys[low]) / (xs[high] - xs[low] || 1);
}

// Rounds `min` up to 1, 2 or 5 times a power of ten.
function niceStep(min) {
  const power = 10 ** Math.floor(Math.log10(min));
  for (const factor of [1, 2, 5, 10]) if (factor * power >= min * 0.999) return factor * power;
  return 10 * power;
}

// Returns the first index with keyOf(list[index]) >= min. The list must be sorted by that key.
function lowerBound(list, keyOf, min) {
  let low = 0, high = list.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (keyOf(list[middle]) < min) low = middle + 1; else high = middle;
  }
  return low;
}
