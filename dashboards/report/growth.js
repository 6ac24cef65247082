
/* What a soak has found: which series grew, and by how much. */
/* global clock, count, known, megabytes, meter, none, note, table, text, time */
/* exported growth_cards, growth_sentence, growth_table */

const HOUR_NS = 3.6e12;

const GROWTH_RESULTS = {
  rising: `<span class="bad">✗ rising</span>`,
  unmeasured: `<span class="bad">✗ too few points</span>`,
  undecided: `<span class="warn">undecided</span>`,
  flat: `<span class="good">✓ flat</span>`,
};

/**
 * A value in the unit of a series.
 * @param {Trend} trend
 * @param {Maybe} value
 */
function series_value(trend, value) {
  if (!known(value)) return none;
  const size = Math.abs(value);
  const shown = { bytes: megabytes(size), ns: time(size), count: size < 100 ? String(+size.toFixed(1)) : count(size) }[trend.unit];
  return value < 0 && shown !== "0" ? `−${shown}` : shown;
}

/**
 * What a slope adds in the watched time.
 * @param {Trend} trend
 * @param {Maybe} per_hour
 */
function grown(trend, per_hour) {
  return series_value(trend, known(per_hour) ? per_hour * trend.watched_ns / HOUR_NS : null);
}

/** @param {Trend} trend */
function percent_of_limit(trend) {
  return known(trend.slope) && known(trend.limit) ? Math.max(0, trend.slope / trend.limit * 100) : null;
}

/**
 * The series that fail, and then those nearest to their limits.
 * @param {RunReport} run
 */
function worst_series_first(run) {
  const rank = (/** @type {Trend} */ trend) => ({ rising: 0, unmeasured: 1, undecided: 2, flat: 2 })[trend.finding];
  return run.trends.toSorted((a, b) => rank(a) - rank(b) || (percent_of_limit(b) ?? 0) - (percent_of_limit(a) ?? 0));
}

/**
 * @param {RunReport} run
 * @param {Trend["finding"]} finding
 */
function number_of_series(run, finding) {
  return run.trends.filter((trend) => trend.finding === finding).length;
}

/** @param {RunReport} run */
function growth_sentence(run) {
  const [worst] = worst_series_first(run);
  const length = clock(Math.round(run.duration_ns / 1e9));
  const same = number_of_series(run, worst.finding);
  if (worst.finding === "rising") {
    return `**${worst.series} grew by ${grown(worst, worst.slope)}** in ${length}${same > 1 ? `, and ${same - 1} more series rose` : ""}.`;
  }
  if (worst.finding === "unmeasured") return `**${same} of ${run.trends.length} series had too few points** in ${length}.`;
  const undecided = number_of_series(run, "undecided");
  return undecided ? `**No series clearly grew** in ${length}, and ${undecided} of ${run.trends.length} stayed undecided.`
    : `**No series grew beyond its limit** in ${length}.`;
}

/** @param {RunReport} run */
function growth_cards(run) {
  const measured = worst_series_first(run).filter((trend) => known(trend.slope));
  if (measured.length === 0) return [];
  const rising = number_of_series(run, "rising");
  const [worst] = measured;
  const cards = [["Rising series", `<span class="${rising ? "bad" : ""}">${rising}</span>`, `of ${measured.length} that were measured`]];
  if (percent_of_limit(worst)) cards.push([rising ? "Furthest above its limit" : "Nearest to its limit", `+${grown(worst, worst.slope)}`, `${text(worst.series)}, of ${grown(worst, worst.limit)} allowed`]);
  return cards;
}

/** @param {RunReport} run */
function growth_table(run) {
  if (run.trends.length === 0) return "";
  const rows = worst_series_first(run).map((trend) => [
    text(trend.series),
    series_value(trend, trend.last),
    `<b>${grown(trend, trend.slope)}</b>${meter(percent_of_limit(trend))}`,
    known(trend.low) ? `${grown(trend, trend.low)} to ${grown(trend, trend.high)}` : none,
    grown(trend, trend.limit),
    GROWTH_RESULTS[trend.finding],
  ]);
  return note("Growth from the end of the warm-up. A series is rising if its whole range lies above the allowed growth, and undecided if a part does.") +
    table(["Series", "At the end", "Grew by", "Range", "Allowed", "Result"], rows);
}
