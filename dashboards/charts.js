
/* Charts. Each has its own list of lines, which shows the values under the cursor. The arrow keys move the cursor. */
const css = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const rem = () => parseFloat(getComputedStyle(document.documentElement).fontSize);
const LINES = [["a", []], ["b", [7, 3]], ["c", [2, 3]], ["d", [9, 3, 2, 3]], ["soft", [4, 4]], ["ink", []]];
const charts = [];

const logarithmic = { distr: 3, log: 10 };
/* Room above and below the values of a logarithmic axis, which spans at least a factor of ten. */
function around(low, high) {
  const room = Math.max(1.4, Math.sqrt(10 * low / high));
  return [low / room, high * room];
}
/* The range of an axis. Two runs share it, so that their charts can be compared at a glance. */
const extents = new Map();
function range(axis, low, high, shape = (from, to) => [from, to]) {
  const [from, to] = extents.get(axis) ?? [low, high];
  extents.set(axis, [Math.min(from, low), Math.max(to, high)]);
  return () => shape(...extents.get(axis));
}
function decades(from, to, steps) {
  const splits = [];
  for (let power = Math.floor(Math.log10(from)); power <= Math.log10(to); power++) {
    for (const step of steps) if (step * 10 ** power >= from && step * 10 ** power <= to) splits.push(step * 10 ** power);
  }
  return splits;
}
const latencies = (u, axis, from, to) => {
  const splits = decades(from, to, [1, 2, 5]);
  return splits.length > 7 ? decades(from, to, [1]) : splits;
};

function axis(more) {
  const line = { stroke: () => css("line"), width: 1 };
  return { stroke: () => css("soft"), grid: line, ticks: line, font: `${.75 * rem()}px system-ui`, size: 4.2 * rem(), filter: (u, splits) => splits, ...more };
}
const below = (more) => axis({ size: 2 * rem(), space: 4.5 * rem(), filter: undefined, ...more });

/* The fleet's page draws with this file too, and its policy forbids HTML in strings. */
function svg_element(name, attributes) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [attribute, value] of Object.entries(attributes)) element.setAttribute(attribute, value);
  return element;
}

/* `lines` have a name, values and a function that prints them. `place` is the element. */
function draw(place, { x, lines, height = 15, axes, scales, hooks = {}, at }) {
  const styles = lines.map((line, i) => LINES[line.style ?? i % 4]);
  const key = document.createElement("ul");
  key.className = "key";
  const entry = (...parts) => {
    const item = key.appendChild(document.createElement("li"));
    item.append(...parts, " ", document.createElement("b"));
    return item;
  };
  entry(at.name).className = "soft";
  lines.forEach((line, i) => {
    const [colour, dash] = styles[i], icon = svg_element("svg", { viewBox: "0 0 32 14", "aria-hidden": true });
    icon.append(line.points ? svg_element("circle", { cx: 16, cy: 7, r: 4, fill: `var(--${colour})` })
      : svg_element("path", { d: "M0 7H32", stroke: `var(--${colour})`, "stroke-width": 3, "stroke-dasharray": dash.join(" ") }));
    entry(icon, line.name);
  });
  const values = [...key.querySelectorAll("b")];
  const show = (u) => {
    const i = u.cursor.idx;
    values[0].textContent = known(i) && known(x[i]) ? at.print(x[i]) : "";
    lines.forEach((line, l) => { values[l + 1].textContent = known(i) && known(line.values[i]) ? line.print(line.values[i]) : ""; });
  };
  const series = lines.map((line, i) => ({
    label: line.name, stroke: () => css(styles[i][0]), width: (line.width ?? 2) * rem() / 16, dash: styles[i][1], spanGaps: false,
    points: line.points ? { show: true, size: .45 * rem(), fill: () => css(styles[i][0]) } : { show: line.dots ?? false, size: .4 * rem() },
    ...line.points ? { paths: () => null } : {},
  }));
  const u = new uPlot({
    width: place.clientWidth || 600, height: height * rem(), padding: [.6 * rem(), 1.4 * rem(), 0, 0],
    legend: { show: false }, cursor: { y: false, drag: { x: false, y: false }, points: { size: .5 * rem() } },
    scales, axes, series: [{}, ...series], hooks: { ...hooks, setCursor: [show] },
  }, [x, ...lines.map((line) => line.values)], place);
  place.after(key);
  place.tabIndex = 0;
  place.setAttribute("role", "group");
  place.addEventListener("keydown", (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const i = Math.min(x.length - 1, Math.max(0, (u.cursor.idx ?? (step > 0 ? -1 : x.length)) + step));
    u.setCursor({ left: u.valToPos(x[i], "x"), top: 1 });
  });
  charts.push({ u, place, height });
  return { u, key };
}

/* The points of several series on one axis. Null is a gap; undefined means that a series has no point there. */
function joined(all) {
  const tables = all.map((points) => {
    const usual = (points.at(-1)?.t_ns - points[0]?.t_ns) / (points.length - 1), x = [], y = [];
    points.forEach((point, i) => {
      // A phase begins with a sample of its own. Percentages of so short a time are chance.
      if (i > 0 && point.t_ns - points[i - 1].t_ns < usual / 2) return;
      if (i > 0 && point.t_ns - points[i - 1].t_ns > Math.max(3 * usual, 2.5e9)) { x.push((point.t_ns - 1) / 1e9); y.push(null); }
      x.push(point.t_ns / 1e9);
      y.push(point.value ?? null);
    });
    return [x, y];
  });
  return uPlot.join(tables);
}

/* The end of everything on the time axis. */
const end = (run) => Math.max(1, ...run.phases.map((phase) => phase.end_ns / 1e9), ...run.faults.map((fault) => fault.t_ns / 1e9));

/* Phases as bands, and faults as lines, on every chart over time. */
function timeline(run, named) {
  const label = (u, words, x, y, room) => {
    if (u.ctx.measureText(words).width < room) u.ctx.fillText(words, x, y);
  };
  return (u) => {
    const { ctx, bbox } = u, ratio = devicePixelRatio, small = .7 * rem() * ratio, at = (ns) => u.valToPos(ns / 1e9, "x", true);
    ctx.save();
    ctx.font = `${small}px system-ui`;
    ctx.textAlign = "left";
    ctx.textBaseline = "top";
    run.phases.forEach((phase, i) => {
      const [from, to] = [at(phase.start_ns), at(phase.end_ns)];
      ctx.fillStyle = css("band");
      if (i % 2 === 0) ctx.fillRect(from, bbox.top, to - from, bbox.height);
      ctx.fillStyle = css("soft");
      if (named) label(u, phase_name(phase.name), from + small / 2, bbox.top + small / 3, to - from - small);
    });
    ctx.strokeStyle = ctx.fillStyle = css("bad");
    ctx.lineWidth = 1.5 * ratio;
    ctx.setLineDash([5 * ratio, 3 * ratio]);
    for (const fault of run.faults) {
      const x = at(fault.t_ns);
      ctx.beginPath(); ctx.moveTo(x, bbox.top); ctx.lineTo(x, bbox.top + bbox.height); ctx.stroke();
      if (named) label(u, `${fault.server} ${fault.kind}`, x + small / 3, bbox.top + small * 1.6, bbox.left + bbox.width - x);
    }
    ctx.restore();
  };
}

/* A dashed line with its words: across at a service level, and down at a size. */
function dashed(u, colour, words, [from, to], align, [x, y]) {
  const { ctx, bbox: { left, top, width, height } } = u, ratio = devicePixelRatio;
  ctx.save();
  ctx.beginPath(); ctx.rect(left, top, width, height); ctx.clip();
  ctx.strokeStyle = ctx.fillStyle = css(colour);
  ctx.lineWidth = 1.5 * ratio;
  ctx.setLineDash([8 * ratio, 4 * ratio]);
  ctx.beginPath(); ctx.moveTo(...from); ctx.lineTo(...to); ctx.stroke();
  ctx.font = `${.75 * rem() * ratio}px system-ui`;
  ctx.textAlign = align;
  ctx.fillText(words, x, y);
  ctx.restore();
}
const limit_line = (limit, words) => (u) => {
  const { left, width } = u.bbox, y = u.valToPos(limit, "y", true), gap = 6 * devicePixelRatio;
  if (known(limit)) dashed(u, "bad", words, [[left, y], [left + width, y]], "left", [left + gap, y - gap]);
};
const mark_line = (value, words) => (u) => {
  const { top, height } = u.bbox, x = u.valToPos(value, "x", true), gap = 6 * devicePixelRatio;
  if (known(value)) dashed(u, "good", words, [[x, top], [x, top + height]], "right", [x - gap, top + height - gap]);
};

/* The latencies of one operation in each block: darker cells have a larger share of its answers. */
const ROWS = 14;
function cells(run, name) {
  return run.ops[name].blocks.map((block) => {
    const rows = new Map(), all = buckets(block.ok_us);
    for (const [top, n] of all) {
      const row = Math.floor(Math.log10(top * 1e3) * ROWS);
      rows.set(row, (rows.get(row) ?? 0) + n);
    }
    return { from: block.t_ns / 1e9, to: (block.t_ns + run.block_ns) / 1e9, rows, all: sum(all.map(([, n]) => n)) };
  });
}
const heat = (blocks) => (u) => {
  const { ctx } = u;
  ctx.save();
  ctx.beginPath(); ctx.rect(u.bbox.left, u.bbox.top, u.bbox.width, u.bbox.height); ctx.clip();
  ctx.fillStyle = css("a");
  for (const { from, to, rows, all } of blocks) {
    const [left, right] = [from, to].map((t) => Math.round(u.valToPos(t, "x", true)));
    for (const [row, n] of rows) {
      const [low, high] = [row, row + 1].map((r) => Math.round(u.valToPos(10 ** (r / ROWS), "y", true)));
      ctx.globalAlpha = .15 + .75 * Math.sqrt(n / all);
      ctx.fillRect(left, high, Math.max(1, right - left - 1), Math.max(1, low - high - 1));
    }
  }
  ctx.restore();
};
