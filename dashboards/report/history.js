
/* The page of many runs: each figure's trend, with its noise from run to run. */
/* global axis, below, count, css, dashed, digits, draw, facts, known, marked, none, note, percent, plural, short, table, text, time */
/* exported build_history */

/** @type {Record<HistoryFigure["unit"], Print>} */
const HISTORY_UNITS = { ns: time, requests: (value) => known(value) ? digits(value) : none, percent, operations: count, seats: count };

const HISTORY_RESULTS = {
  worse: `<span class="bad">✗ worse</span>`,
  better: `<span class="good">✓ better</span>`,
  usual: "usual",
  cannot_tell: `<span class="soft">cannot tell</span>`,
};

/** The headline names this many figures. */
const NAMED_FIGURES = 3;

/**
 * @param {RunHistory} history
 * @param {HistoryFigure["finding"]} finding
 */
function figures_with(history, finding) {
  return history.figures.filter((figure) => figure.finding === finding);
}

/** @param {RunHistory} history */
function history_sentence(history) {
  const { runs } = history;
  const last = runs[runs.length - 1];
  const worse = figures_with(history, "worse").map((figure) => figure.name);
  const more = worse.length > NAMED_FIGURES ? `, and ${worse.length - NAMED_FIGURES} more` : "";
  let result = `The last of ${plural(runs.length, "run")} is **no worse than usual**.`;
  if (worse.length) result = `The last of ${plural(runs.length, "run")} is **worse in ${worse.slice(0, NAMED_FIGURES).join(", ")}${more}**.`;
  else if (history.figures.every((figure) => figure.finding === "cannot_tell")) result = "**Too few comparable runs** to tell a change from noise.";
  const wrong = last.anomalies ? `**The last run has ${plural(last.anomalies, "anomaly", "anomalies")}.** ` : "";
  const outages = runs.filter((run) => run.unanswered > 0).length;
  return `${wrong}${result}${outages ? ` In ${plural(outages, "run")}, operations got no answer.` : ""}`;
}

/** @param {HistoryFigure} figure */
function history_row(figure) {
  const print = HISTORY_UNITS[figure.unit];
  const { noise } = figure;
  const last = figure.points[figure.points.length - 1];
  const shown = typeof last === "number" ? print(last) : { no_answer: "no answer", not_measured: none }[last];
  return [
    text(figure.name),
    print(noise?.usual),
    noise ? `${print(noise.low)} to ${print(noise.high)}` : none,
    `<b>${shown}</b>`,
    noise?.usual && typeof last === "number" ? `× ${digits(last / noise.usual)}` : "",
    HISTORY_RESULTS[figure.finding],
  ];
}

/** @param {RunHistory} history */
function history_figures(history) {
  const columns = ["Figure", "Usual", "Noise", "Last run", "Ratio", "Result"];
  const changed = [...figures_with(history, "worse"), ...figures_with(history, "better")];
  const others = history.figures.filter((figure) => !changed.includes(figure));
  return note("The noise is the range in which 19 of 20 runs are expected. It needs three earlier runs with the settings of the last one and without trouble. " +
    "A figure is worse if it lies outside the noise, and beyond the threshold of <code>loadgen compare</code>.") +
    (changed.length ? table(columns, changed.map(history_row)) : "") +
    (others.length ? `<details><summary>${plural(others.length, "figure")} without a clear change</summary>${table(columns, others.map(history_row))}</details>` : "");
}

/** @param {RunHistory} history */
function history_runs(history) {
  const marked_count = (/** @type {number} */ number) => number ? `<span class="bad">${count(number)}</span>` : "0";
  const rows = history.runs.map((run, index) => [
    `Run ${index + 1}`,
    `${text(run.started_at.slice(0, 16).replace("T", " "))} UTC`,
    run.commit ? `<code>${text(run.commit.slice(0, 8))}</code>` : none,
    marked_count(run.anomalies),
    marked_count(run.unanswered),
    marked_count(run.missed_levels),
    `<span class="soft">${text([...run.disturbances, ...run.differences].join("; "))}</span>`,
  ]);
  return table(["Run", "Started", "Commit of loadgen", "Anomalies", "No answer", "Missed levels", "Trouble, and differences to the last run"], rows);
}

/**
 * The noise as a band, and a dashed line for each run in which the percentile got no answer.
 * @param {HistoryFigure} figure
 */
function noise_band(figure) {
  return (/** @type {Plot} */ plot) => {
    const { ctx, bbox } = plot;
    if (figure.noise) {
      const [high, low] = [figure.noise.high, figure.noise.low].map((value) => Math.max(bbox.top, plot.valToPos(value, "y", true)));
      ctx.save();
      ctx.fillStyle = css("a");
      ctx.globalAlpha = .18;
      ctx.fillRect(bbox.left, high, bbox.width, Math.max(1, low - high));
      ctx.restore();
    }
    figure.points.forEach((point, index) => {
      if (point !== "no_answer") return;
      const x = plot.valToPos(index + 1, "x", true);
      const is_left = x < bbox.left + bbox.width / 2;
      const gap = 5 * devicePixelRatio;
      const label = [is_left ? x + gap : x - gap, bbox.top + bbox.height - 2 * gap];
      dashed(plot, "bad", "no answer", [[x, bbox.top], [x, bbox.top + bbox.height]], is_left ? "left" : "right", label);
    });
  };
}

/**
 * @param {Element} place
 * @param {HistoryFigure} figure
 * @param {HistoryRun[]} runs
 */
function draw_history(place, figure, runs) {
  const print = HISTORY_UNITS[figure.unit];
  const values = figure.points.map((point) => typeof point === "number" ? point : null);
  const highest = Math.max(0, ...values.filter(known));
  // The noise of few runs can be very wide, and would flatten the line.
  const top = Math.max(highest, Math.min(figure.noise?.high ?? 0, 2 * highest)) * 1.1 || 1;
  const untypical = values.map((value, index) => runs[index].is_typical ? null : value);
  const lines = [
    { name: "each run", print, values, dots: true, style: 0 },
    ...untypical.some(known) ? [{ name: "with trouble or other settings", print, values: untypical, points: true, style: 1 }] : [],
  ];
  draw(place, {
    x: runs.map((_, index) => index + 1),
    lines,
    height: 9,
    at: { name: "Run", print: count },
    scales: { x: { time: false, range: [.5, runs.length + .5] }, y: { range: [0, top] } },
    axes: [
      below({ incrs: [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000], space: 30 }),
      axis({ filter: undefined, values: (/** @type {Plot} */ _, /** @type {number[]} */ splits) => splits.map(short(print)) }),
    ],
    hooks: { drawClear: [noise_band(figure)] },
  });
}

/**
 * @param {Element} page
 * @param {RunHistory} history
 */
function build_history(page, history) {
  const { runs } = history;
  const [first, last] = [runs[0], runs[runs.length - 1]];
  const is_changed = (/** @type {HistoryFigure} */ figure) => Number(["worse", "better"].includes(figure.finding));
  const varies = (/** @type {HistoryFigure} */ figure) => figure.unit === "ns" || figure.unit === "seats" || new Set(figure.points).size > 1;
  const has_line = (/** @type {HistoryFigure} */ figure) => figure.points.filter((point) => typeof point === "number").length >= Math.min(2, runs.length);
  const drawn = history.figures.filter(varies).filter(has_line).sort((a, b) => is_changed(b) - is_changed(a));
  const charts = drawn.map((figure) => `<div><h3>${text(figure.name)}</h3><div class="chart" aria-label="${text(figure.name)} in each run"></div></div>`);
  const judged = history.figures.length - figures_with(history, "cannot_tell").length;
  const sentence = history_sentence(history);
  const cards = facts([
    ["Runs", count(runs.length), `${count(runs.filter((run) => run.is_typical).length)} with the last one's settings and without trouble`],
    ...judged ? ["Worse", "Better"].map((name) => [name, count(figures_with(history, name === "Worse" ? "worse" : "better").length), `of ${plural(judged, "figure")} in the last run`]) : [],
  ]);
  page.innerHTML = `<header><p class="about">loadgen ${text(last.scenario)} · ${text(first.started_at.slice(0, 10))} to ${text(last.started_at.slice(0, 10))}</p>
    <h1>${marked(sentence)}</h1>${cards}</header>
    <section><h2>The last run</h2>${history_figures(history)}</section>
    <section><h2>Trends</h2>${note("The band is the noise. A percentile counts an operation without an answer as slower than any other. A count that never changed has no chart, and neither has a figure that only one run measured.")}
    <div class="small-charts">${charts.join("")}</div></section>
    <section id="history-runs"><h2>Runs</h2>${history_runs(history)}</section>`;
  document.title = `${sentence.replaceAll("*", "")} – loadgen`;
  page.querySelectorAll(".chart").forEach((place, index) => draw_history(place, drawn[index], runs));
}
