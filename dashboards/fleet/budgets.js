/* The view Budgets: the company's meters, its spend since the page opened, and the seats' meters, the fullest first.
   Tests: tests/browser, and tests/spending.test.js for the arithmetic. */

import { timeChart } from "./chart.js";
import { firstAndInUse, h, patch } from "./dom.js";
import { badge, facts, link, meter, table, unknown } from "./parts.js";
import { fill, lastSpent, lastsFor, ranked, rate, share } from "./spending.js";
import { seatSearch } from "./titles.js";
import { capital, count, percent, plural, span } from "./words.js";

/** @import { Child } from "./dom.js" */
/** @import { Budget, BudgetWindow, State, Tone, View } from "./types.js" */

/** How many seats the table shows at first, and adds with each click. */
const ROWS = 25;

/** The chart's shortest time axis. */
const CHART_SPAN_MS = 2 * 60_000;

/** @type {Record<ReturnType<typeof fill>, Tone>} */
const TONES = { fine: "soft", nearly: "warn", spent: "bad" };

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * @param {HTMLElement} place
 * @returns {View}
 */
export function mount(place) {
  const [company, list] = [h("div"), h("div")];
  const chart = timeChart({
    label: "The company's tokens since this page opened", height: 9, lines: [{ name: "Tokens", print: count }],
    left: { values: (/** @type {unknown} */ _, /** @type {number[]} */ splits) => splits.map((split) => COMPACT.format(split)) },
    range: (_, low, high) => [Math.min(0, low), Math.max(100, high * 1.1)],
  });
  let shown = ROWS;
  /** @type {State | null} */
  let last = null;
  const show = (/** @type {number} */ rows) => {
    shown = rows;
    if (last) update(last);
  };
  const search = h("input", { type: "search", id: "budget-search", oninput: () => show(ROWS) });
  place.append(company, h("h3", null, "Spent since this page opened"), chart.element,
    h("div", { class: "bar spread tools" }, h("h3", null, "Seats, the fullest first"), h("span", { class: "bar" }, h("label", { for: "budget-search" }, "Find a seat"), search)), list);

  /** @param {State} state */
  function update(state) {
    last = state;
    const { now, titles, memory: { spend }, readings: { budgets: { value: budgets, current } } } = state;
    if (!budgets) return;
    const ofCompany = budgets.find(({ seat }) => seat === null), windows = ofCompany?.windows ?? [], perMinute = current ? rate(spend) : null;
    patch(company, facts([
      ...windows.map((window) => companyFact(window, perMinute, now)),
      ["Tokens a minute", perMinute === null ? unknown() : count(perMinute), perMinute === null ? "needs 30 s of readings" : "mean of up to 10 min"],
    ]));
    const [from = now, to = now] = [spend[0]?.at, spend.at(-1)?.at];
    chart.show([from, Math.max(to, from + CHART_SPAN_MS)], spend.map(({ at }) => at), [spend.map(({ spent }) => spent)]);

    const wanted = search.value.trim(), matches = seatSearch(wanted);
    const seats = ranked(budgets).filter(({ budget: { seat } }) => seat !== null && matches(seat, titles?.get(seat)));
    const rows = firstAndInUse(seats, shown, ({ budget }) => budget.seat ?? "");
    patch(list, seats.length === 0 ? h("p", { class: "note" }, wanted ? "No seat with a ceiling or a spend matches." : "No seat has a ceiling, or has spent tokens.") : [
      table("The budgets of the seats", ["Seat", ...windows.map(({ period }) => capital(period))], rows.map(({ budget }) => seatRow(budget, ofCompany, now))),
      h("p", { class: "bar tools about" }, `${count(rows.length)} of ${plural(seats.length, "seat")} with a ceiling or a spend.`,
        seats.length > ROWS && h("button", { type: "button", onclick: () => show(shown < seats.length ? shown + ROWS : ROWS) }, shown < seats.length ? "Show more" : "Show fewer")),
    ]);
  }
  return { update };
}

/**
 * The share in words, and as a bar.
 * @param {BudgetWindow} window
 */
function gauge(window) {
  const part = share(window), state = fill(window);
  if (part === null) return h("span", { class: "soft" }, "no ceiling");
  const words = state === "fine" ? percent(part) : badge(TONES[state], state === "spent" ? `spent, ${percent(part)}` : percent(part));
  return [h("span", { class: "gauge" }, h("span", { class: "soft" }, `${window.reserved ? `and ${count(window.reserved)} reserved, ` : ""}of ${count(window.ceiling)}`), h("span", null, words)), meter(part, TONES[state])];
}

/**
 * @param {BudgetWindow} window
 * @param {number | null} perMinute
 * @param {number} now
 * @returns {[string, Child, ...Child[]]}
 */
function companyFact(window, perMinute, now) {
  const left = lastsFor(window, perMinute, now);
  return [
    `The company's ${window.period}`, count(window.spent), gauge(window), `ends in ${span(Date.parse(window.ends_at) - now)}`,
    left !== null && badge("warn", `spent in ${span(left)} at this rate`),
  ];
}

/**
 * @param {Budget} budget
 * @param {Budget | undefined} ofCompany
 * @param {number} now
 */
function seatRow(budget, ofCompany, now) {
  const { seat, windows } = budget;
  const ends = [lastSpent(budget), lastSpent(ofCompany)].flatMap((window) => window ? [Date.parse(window.ends_at)] : []);
  return {
    key: seat ?? "", attributes: { "data-seat": seat },
    cells: [
      [link("seats", seat ?? ""), ends.length > 0 && [" ", h("span", { class: "soft" }, `waits ${span(Math.max(...ends) - now)}`)]],
      ...windows.map((window) => h("div", { class: "spend" }, h("span", null, count(window.spent), window.ceiling === null && ","), " ", gauge(window))),
    ],
  };
}
