
/* Operations without a yes or a no. In each percentile of the page, they count as slower than any answer. */
/* global buckets, histogram, most, quantile, sum, time */
/* exported block_histogram, latencies_of_all, latency_text, unanswered_each_second */

/**
 * The operations with these names that were unknown, failed in the generator, never started or never ended.
 * @param {RunReport} run
 * @param {string[]} names
 */
function unanswered(run, names = Object.keys(run.ops)) {
  return sum(names.map((name) => run.ops[name].scheduled - run.ops[name].ok - run.ops[name].refused));
}

/**
 * @param {Block[]} blocks
 * @param {number} missing
 * @returns {Buckets}
 */
function with_unanswered(blocks, missing) {
  return missing > 0 ? [...histogram(blocks), [Infinity, missing]] : histogram(blocks);
}

/**
 * The ok answers of these operations, and the unanswered ones as infinitely slow.
 * @param {RunReport} run
 * @param {string[]} names
 */
function histogram_of_all(run, names) {
  return with_unanswered(names.flatMap((name) => run.ops[name].blocks), unanswered(run, names));
}

/**
 * The same for the operations that ended in one block.
 * @param {Block} block
 */
function block_histogram(block) {
  const answers = sum([...buckets(block.ok_us), ...buckets(block.refused_us)].map(([, number]) => number));
  return with_unanswered([block], block.ended - answers);
}

/**
 * The percentiles of these operations. One that falls on an unanswered operation is infinite.
 * @param {RunReport} run
 * @param {string[]} names
 * @returns {Latencies}
 */
function latencies_of_all(run, names) {
  const exact = names.map((name) => run.ops[name].latency_ok.corrected);
  const is_all_answered = unanswered(run, names) === 0;
  if (names.length === 1 && is_all_answered) return exact[0];
  const all = histogram_of_all(run, names);
  const slowest = is_all_answered ? most(exact.map((latencies) => latencies.max_ns)) : Infinity;
  return { p50_ns: quantile(all, .5), p99_ns: quantile(all, .99), p99_9_ns: quantile(all, .999), max_ns: all.length ? slowest : null };
}

/** @param {Maybe} ns */
function latency_text(ns) {
  return ns === Infinity ? "no answer" : time(ns);
}

/**
 * The operations that ended as unknown or as an error, for a chart over time.
 * @param {RunReport} run
 */
function unanswered_each_second(run) {
  const step = run.series_interval_ns;
  const failed = new Map(run.series.map((point) => [point.t_ns, sum(Object.values(point.ops).map((op) => op.unknown + op.errors))]));
  // The series has no point for an interval in which no operation ended.
  const length = Math.max(0, ...failed.keys()) / step + 1;
  return Array.from({ length }, (_, index) => ({ t_ns: (index + .5) * step, value: (failed.get(index * step) ?? 0) / step * 1e9 }));
}
