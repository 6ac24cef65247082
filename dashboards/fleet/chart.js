/* A chart of the report page (charts.js) over the time of day, whose data changes. Tests: tests/browser. */

/* global axis, below, draw, rem */

import { h } from "./dom.js";
import { moment, timeOfDay } from "./words.js";

/**
 * @typedef {object} Shape
 * @property {string} label
 * @property {number} height In rem.
 * @property {{ name: string, print: (value: number, index: number) => string, points?: boolean, style?: number }[]} lines
 * @property {object} left The options of the vertical axis.
 * @property {(plot: unknown, low: number, high: number) => number[]} range That of the vertical axis.
 */

const DARK = matchMedia("(prefers-color-scheme: dark)");

/**
 * The element, and a function that replaces its data. Times are in milliseconds.
 * @param {Shape} shape
 */
export function timeChart({ label, height, lines, left, range }) {
  const place = h("div", { class: "chart", role: "group", "aria-label": `${label}. The arrow keys move through the values.` });
  const element = h("figure", null, place);
  /** @type {Plot | null} */
  let plot = null;
  let [from, to, drawn] = [0, 0, ""];
  // `draw` keeps these arrays for its key, so they change in place.
  /** @type {number[]} */
  const x = [];
  const series = lines.map((line) => ({
    ...line, values: /** @type {(number | null)[]} */ ([]), print: (/** @type {number} */ value) => line.print(value, plot?.cursor.idx ?? 0),
  }));
  const ticks = (/** @type {unknown} */ _, /** @type {number[]} */ splits) =>
    splits.map((split) => timeOfDay(split * 1000).slice(0, splits.some((other) => other % 60 !== 0) ? 8 : 5));

  /**
   * @param {[number, number]} period
   * @param {number[]} times
   * @param {(number | null)[][]} values For each line.
   */
  function show(period, times, values) {
    element.hidden = times.length === 0;
    const width = place.clientWidth, wanted = JSON.stringify([period, times, values, width, DARK.matches]);
    if (width === 0 || wanted === drawn) return;
    [from, to, drawn] = [period[0] / 1000, period[1] / 1000, wanted];
    x.splice(0, x.length, ...times.map((time) => time / 1000));
    series.forEach((line, i) => line.values.splice(0, line.values.length, ...values[i] ?? []));
    plot ??= draw(place, {
      x, lines: series, height, at: { name: "Time", print: (seconds) => moment(seconds * 1000) },
      scales: { x: { time: true, range: () => [from, to] }, y: { range } }, axes: [below({ values: ticks }), axis(left)],
    }).u;
    plot.setSize({ width, height: height * rem() });
    plot.setData([x, ...series.map((line) => line.values)]);
  }
  return { element, show };
}
