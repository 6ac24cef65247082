
/* The sections of the page of one run, or of two. A section without a measurement returns no text, and is hidden. */
const { runs: RUNS, comparison: COMPARISON, history: HISTORY } = JSON.parse(document.getElementById("data").textContent);

/* A table. `columns` are names, and a row is a list of cells in HTML. */
function table(columns, rows) {
  const cell = (html, i) => i === 0 ? `<th scope="row" role="rowheader">${html}</th>`
    : `<td role="cell" data-name="${text(columns[i])}">${html}</td>`;
  const row = (cells) => `<tr role="row">${cells.map(cell).join("")}</tr>`;
  return `<table role="table"><thead role="rowgroup"><tr role="row">${columns.map((name) =>
    `<th scope="col" role="columnheader">${text(name)}</th>`).join("")}</tr></thead><tbody role="rowgroup">${rows.map(row).join("")}</tbody></table>`;
}
const meter = (share) => known(share)
  ? `<span class="meter"><i class="${share > 80 ? "full" : ""}" style="width:${Math.min(100, share).toFixed(1)}%"></i></span>` : "";
const facts = (list) => `<dl class="facts">${list.map(([name, value, ...notes]) =>
  `<div><dt>${name}</dt><dd>${value}</dd>${notes.filter(Boolean).map((note) => `<dd>${note}</dd>`).join("")}</div>`).join("")}</dl>`;
const note = (html) => `<p class="note">${html}</p>`;

/* ---- The answer */

const every = (heartbeat) => text(heartbeat).replace(/(\d)([a-z])/g, "$1 $2");
const operation = (name) => name === "renew" ? "renewals" : `\`${name}\` operations`;

/* The kinds of wrong answers that occurred, with their counts. `ops_unsettled` counts missing answers. */
const wrong_answers = (run) => Object.entries(run.anomalies).filter(([name, times]) => times > 0 && name !== "ops_unsettled");

/* The answer of a search is the headline. Its further sentences stand below that. */
const size_sentences = (run) => run.params.sizing?.sentence.split(/(?<=\.) (?=[A-Z\d])/) ?? [];
function size_details(run) {
  const [, ...details] = size_sentences(run);
  return details.length ? `<p>${marked(details.join(" "))}</p>` : "";
}

function answer(run) {
  const wrong = sum(wrong_answers(run).map(([, times]) => times));
  const missed = run.slos.filter((slo) => !slo.met).length;
  const wrong_checks = wrong ? 0 : (run.params.checks ?? []).filter((check) => check.wrong > 0).length;
  const parts = [
    run.trends.length ? growth_sentence(run) : "",
    held(run),
    missed ? `**${plural(missed, "service level was", "service levels were")} missed.**` : "",
    wrong_checks ? `**${plural(wrong_checks, "check is", "checks are")} wrong.**` : "",
  ];
  const result = run.params.sizing ? size_sentences(run)[0] : parts.filter(Boolean).join(" ");
  return wrong > 0 ? `**${plural(wrong, "answer was", "answers were")} wrong**, so do not plan with these figures. ${result}` : result;
}

/* The latency of the main operation, unless too many got no answer. */
function main_latency(run, name) {
  const { p50_ns, p99_ns } = latencies_of_all(run, [name]);
  const missing = unanswered(run, [name]);
  const all = `${count(run.ops[name].scheduled)} ${operation(name)}`;
  if (Number.isFinite(p99_ns)) return `99 of 100 ${operation(name)} took **${time(p99_ns)}** or less${missing ? `, and ${count(missing)} got no answer` : ""}`;
  if (missing) return `**${count(missing)} of ${all} got no answer**`;
  return known(p50_ns) ? `half of the ${operation(name)} took **${time(p50_ns)}** or less` : `there were too few ${operation(name)} for a percentile`;
}

function held(run) {
  const name = main(run);
  if (!name) return "**Nothing was measured.**";
  const { seats, seats_held_at_end: kept } = run.params;
  const what = !seats ? `**${rate((total(run, "ok") + total(run, "refused")) / run.duration_ns * 1e9)}** answers`
    : !known(kept) ? `With **${count(seats)} seats**` : kept === seats ? `**${plural(seats, "seat")}** held` : `**${count(kept)} of ${count(seats)} seats** held`;
  const others = unanswered(run) - unanswered(run, [name]);
  const lapsed = sum(["renew", "renew_retry", "presence"].map((renewal) => run.ops[renewal]?.refused ?? 0));
  const when = known(kept) && lapsed ? ` at the end, after **${plural(lapsed, "lease")} had ended**` : "";
  return `${run.interrupted ? "Stopped early: " : ""}${what}${when}${what.startsWith("With") ? "," : ":"} ${main_latency(run, name)}.${
    others ? ` ${plural(others, "other operation")} got no answer.` : ""}`;
}

const RESOURCES = { cores: "CPU", disk: "Disk", company_budget: "Company budget", generator: "Load generator" };
const LOADS = { nodes: "on real nodes that work messages", mix: "with simulated turns, without inbox and history", heartbeats: "with heartbeats alone" };
/* A search without an answer has proved no size. */
const proved = (size) => ["carries", "at_least", "fits"].includes(size?.answer) ? size.seats : null;

/* The room above the size found; null unless a larger size has failed. */
function room(size, most = size.too_many) {
  const failed = known(size.too_many) ? `${plural(size.too_many, "seat")} did not hold` : "";
  if (size.answer === "carries") return ["Room", `under ${percent((most / size.seats - 1) * 100)}`, most > size.too_many ? `The limit may be up to ${plural(most, "seat")}` : failed];
  return size.answer === "does_not_fit" ? ["Room", "none", failed] : null;
}

function size_cards(run) {
  const { params } = run, size = params.sizing, lost = size.lost_broker, limit = size.limit;
  const best = size.steps.findLast((step) => step.seats === proved(size) && step.verdict === "holds" && step.stage !== "broker_lost");
  const limits = run.slos.filter((slo) => slo.slo.startsWith("renew.")).map((slo) => `limit: ${text(level(slo).words)}`).join("<br>");
  return [
    known(proved(size)) && ["Seats", `${size.answer === "at_least" ? "at least " : ""}${count(proved(size))}`, `${LOADS[params.load ?? size.load]}, renewed every ${clock(size.heartbeat_ns / 1e9)}`],
    known(best?.renew.p99_ns) && ["Renewal p99", time(best.renew.p99_ns), limits, best.renew_unanswered ? `without ${count(best.renew_unanswered)} that got no answer` : ""],
    room(size, params.range?.[1]),
    limit && ["Fills up first", RESOURCES[limit.resource], limit.broker ? `of ${text(limit.broker)}${limit.leads_leases ? ", which leads the leases" : ""}` : ""],
    lost && (known(lost.holds) || lost.lapsed > 0) && ["With one broker lost", lost.holds === false || lost.lapsed > 0 ? "does not hold" : "still holds",
      `${known(lost.silence_ns) ? `no answer for ${time(lost.silence_ns)}, until another broker led. ` : ""}${lost.lapsed ? plural(lost.lapsed, "lease") : "No lease"} ended`],
  ];
}

const latency_cell = (ns) => ns === Infinity ? `<span class="bad">${latency_text(ns)}</span>` : time(ns);

function load_cards(run) {
  const { params } = run, name = main(run), [fullest] = resources(run), missing = unanswered(run);
  const label = name === "renew" ? "Renewal" : `<code>${text(name)}</code>`;
  const { p50_ns, p99_ns, max_ns } = name ? latencies_of_all(run, [name]) : {};
  const work = params.real_nodes ? LOADS.nodes : { mix: LOADS.mix, company: LOADS.nodes, chaos: LOADS.nodes, overload: LOADS.nodes, fleet: "without turns and budgets" }[params.scenario];
  return [
    missing > 0 && ["No answer", `<span class="bad">${count(missing)}</span>`, `of ${plural(total(run, "scheduled"), "operation")}`],
    ...growth_cards(run),
    known(p50_ns) && run.trends.length === 0 && [`${label} p50`, latency_cell(p50_ns), `of ${plural(run.ops[name].scheduled, "operation")} in ${clock(Math.round(run.duration_ns / 1e9))}`],
    known(p99_ns) && [`${label} p99`, latency_cell(p99_ns), Number.isFinite(max_ns) ? `the slowest took ${time(max_ns)}` : `${count(unanswered(run, [name]))} got no answer`],
    params.seats && ["Seats", count(params.seats), params.heartbeat ? `renewed every ${every(params.heartbeat)}` : "", work],
    // Brokers that do not answer leave much room.
    fullest && !is_shared(run) && missing === 0 && ["Room", `${percent(Math.max(0, 100 - fullest.share))} free`, `${fullest.name} was nearest to full, on ${plural(run.environment.cores, "core")}`],
  ];
}

/* The cards below the headline. Each shows a measurement. */
function summary(run) {
  const cards = (run.params.sizing ? size_cards(run) : load_cards(run)).filter(Boolean);
  return cards.length ? facts(cards) : "";
}

/* ---- Can it be trusted? */

function levels(run) {
  const size = run.params.sizing;
  if (run.slos.length === 0) return size ? note(`Not measured: <code>${text(size.slos.join(", "))}</code>.`) : "";
  const missing_in = (name) => name in run.ops ? unanswered(run, [name]) : 0;
  const last = (stage) => size.steps.findLast((step) => step.stage === stage);
  const of_step = (step) => step.slos.map((slo) => [slo, ` at ${plural(step.seats, "seat")}${step.stage === "broker_lost" ? ", one broker lost" : ""}`,
    slo.slo.startsWith("renew.") ? step.renew_unanswered : 0]);
  const all = size ? [last("prove") ?? size.steps.at(-1), last("broker_lost")].filter(Boolean).flatMap(of_step) : run.slos.map((slo) => [slo, "", missing_in(slo.slo.split(".")[0].trim())]);
  const rows = all.map(([slo, where, missing]) => {
    const { asked, limit, words } = level(slo);
    const result = slo.met ? `<span class="good">✓ kept</span>` : `<span class="bad">✗ ${known(slo.measured) ? "missed" : "missed: not measured"}</span>`;
    const remark = missing && slo.unit === "ns" ? ` <span class="warn">${slo.slo.includes(".all.") ? "" : "ignores that "}${count(missing)} got no answer</span>` : "";
    return [text(asked + where), `<b>${figure(slo)}</b>${remark}${meter(slo.measured === null ? null : slo.measured / limit * 100)}`, text(words), result];
  });
  return table(["Service level", "Measured", "Limit", "Result"], rows);
}

function checked(run) {
  const wrong = wrong_answers(run), missing = unanswered(run);
  const all = total(run, "ok") + total(run, "refused"), times = sum(wrong.map(([, n]) => n));
  const list = wrong.map(([name, n]) => `${count(n)} × <code>${text(name)}</code>`).join(", ");
  const when = run.params.sizing ? " during the last long measurement" : "";
  const kinds = Object.entries({ unknown: "unknown", errors: "failed in the generator", dropped: "never started", in_flight: "never ended" })
    .filter(([outcome]) => total(run, outcome) > 0).map(([outcome, words]) => `${count(total(run, outcome))} ${words}`).join(", ");
  if (all + missing + times === 0) return note("No answer was measured.");
  return facts([
    ["Right", times ? "not all" : count(all), `of ${plural(all, "definite answer")}${when}`],
    ["Wrong", `<span class="${times ? "bad" : "good"}">${times ? "✗" : "✓"} ${count(times)}</span>`, list],
    ["No answer", `<span class="${missing ? "warn" : ""}">${count(missing)}</span>`, missing ? kinds + when : ""],
  ]);
}

/* The checks of a load on real nodes, the wrong ones first. */
function checks(run) {
  const result = (check) => check.wrong > 0 ? `<span class="bad">✗ wrong</span>` : check.evidence === 0 ? `<span class="soft">not tried</span>` : `<span class="good">✓ right</span>`;
  const all = (run.params.checks ?? []).toSorted((a, b) => b.wrong - a.wrong);
  const found = (check) => `<span class="soft">${[check.detail, ...check.cases ?? []].map(text).join("<br>")}</span>`;
  return all.length ? table(["Check", "Found", "Result"], all.map((check) => [text(check.name), found(check), result(check)])) : "";
}

/* Other work beyond this share of the machine makes latencies useless for planning. */
const OTHER_MOST = 10;
const other_work = ({ own, params: { sizing } }) => own.other_cpu_percent ?? sizing?.steps.at(-1)?.other_cpu_percent ?? sizing?.before.other_cpu_percent;
const is_shared = (run) => other_work(run) / run.environment.cores > OTHER_MOST;
function warnings(run) {
  const { own, environment: { cores, profile } } = run, all = [], name = main(run), op = run.ops[name];
  const other = other_work(run), unsettled = run.anomalies.ops_unsettled;
  if (!known(other)) all.push("Other work on this machine was not measured.");
  else if (is_shared(run)) all.push(`<b>The machine was shared.</b> Other work took ${percent(other / cores)} of its CPU. On a machine of their own, the brokers answer faster.`);
  if (unsettled) all.push(`<b>${plural(unsettled, "operation or final check", "operations or final checks")} got no answer.</b> The brokers were overloaded or gone.`);
  if (profile === "debug") all.push("<b>This was a debug build.</b> A release build needs less CPU.");
  if (run.interrupted) all.push(`<b>The run stopped early,</b> after ${time(run.duration_ns)} of measurement.`);
  if (op?.lateness.p99_ns > op?.latency_ok.corrected.p99_ns / 2) all.push(`<b>The load generator was late,</b> by ${time(op.lateness.p99_ns)} at p99. Latencies include that.`);
  if (own.stalls.count) all.push(`<b>The load generator stood still</b> ${plural(own.stalls.count, "time")}, for ${time(own.stalls.total_ns)} in all.`);
  const dropped = total(run, "dropped");
  if (dropped) all.push(`<b>${plural(dropped, "operation")} never started,</b> because the load generator was late or still waited for earlier ones.`);
  return all.length ? `<ul class="warnings">${all.map((html) => `<li><span class="warn">⚠</span> ${html}</li>`).join("")}</ul>` : "";
}

/* ---- How far it goes */

const PERCENTILES = [["p50", .5, "p50_ns"], ["p99", .99, "p99_ns"], ["p99.9", .999, "p99_9_ns"]];

/* The last measurement of each size, smallest first. */
const sizes = (run) => [...new Map(run.params.sizing.steps.filter((step) => step.stage !== "broker_lost").map((step) => [step.seats, step])).values()]
  .sort((a, b) => a.seats - b.seats);

/* The blocks of a run by their load. The first and the last are not full. */
function loads(run) {
  const name = main(run), answers = new Map();
  for (const op of Object.values(run.ops)) for (const block of op.blocks) answers.set(block.t_ns, (answers.get(block.t_ns) ?? 0) + block.ended);
  const [from, to] = [Math.min(...answers.keys()), Math.max(...answers.keys())];
  const blocks = (run.ops[name]?.blocks ?? []).filter((block) => block.t_ns > from && block.t_ns < to);
  return blocks.map((block) => ({ load: answers.get(block.t_ns) / run.block_ns * 1e9, latencies: block_histogram(block) })).sort((a, b) => a.load - b.load);
}

function reach(run) {
  if (!run.params.sizing || sizes(run).length < 2) return "";
  return `${note("Each point is one size of the fleet. The latency is that of answered renewals, and the table below counts the others.")}
    <div class="chart" aria-label="Latency of renewals by number of seats"></div>`;
}

/* What the charts of latencies cannot show. */
const gaps = (missing) => missing ? ` <span class="warn">${count(missing)} got no answer:</span> a percentile that falls on one of them has no point.` : "";
const finite = (value) => Number.isFinite(value) ? value : null;

function by_load(run) {
  if (run.params.sizing || loads(run).length < 2) return "";
  return `${note(`Each point is ${clock(run.block_ns / 1e9)} of the run: the latency of ${marked(operation(main(run)))} at that load. <code>loadgen size</code> finds the limit.${gaps(unanswered(run, [main(run)]))}`)}
    <div class="chart" aria-label="Latency by load"></div>`;
}

function draw_reach(run, place) {
  const size = run.params.sizing, points = size ? sizes(run) : loads(run), x = points.map((point) => size ? point.seats : point.load);
  const lines = PERCENTILES.map(([name, part, field]) => ({
    name, print: time, points: !size, dots: true, values: points.map((point) => size ? point.renew[field] : finite(quantile(point.latencies, part))),
  })).filter((line) => line.values.some(known));
  if (lines.length === 0) return place.closest(".run").replaceChildren();
  const all = lines.flatMap((line) => line.values).filter(known), bound = run.slos.find((slo) => slo.slo.replace(".all.", ".").startsWith(`${main(run)}.p99<`));
  const limit = bound ? level(bound).limit : NaN, high = Math.max(...all, limit || 0);
  const from = size ? x[0] * .85 : x[0] - (x.at(-1) - x[0]) * .05 - 1, to = size ? x.at(-1) * 1.1 : x.at(-1) + (x.at(-1) - x[0]) * .05 + 1;
  const shown = (value) => size ? count(value) : rate(value);
  draw(place, {
    x, lines, height: 17, at: { name: size ? "Seats" : "Answers", print: shown },
    scales: { x: { time: false, range: range("load", from, to) }, y: { ...logarithmic, range: range("reach", Math.min(...all), high, around) } },
    axes: [below({ values: (u, splits) => splits.map(short(shown)) }), axis({ splits: latencies, values: (u, splits) => splits.map(short(time)) })],
    hooks: { draw: [limit_line(limit, bound ? `limit of p99: ${short(time)(limit)}` : ""), mark_line(proved(size), `${count(proved(size))} seats hold`)] },
  });
}

/* ---- What fills up first */

const machine_share = (run, step) => {
  const parts = [step.generator_cpu_percent, step.other_cpu_percent, ...step.brokers.map((broker) => broker.cpu_percent)];
  return parts.every(known) ? sum(parts) / run.environment.cores : null;
};
const VERDICTS = { holds: `<span class="good">✓ holds</span>`, too_slow: `<span class="bad">✗ too slow</span>`, disturbed: `<span class="warn">⚠ disturbed</span>`,
  unmeasured: `<span class="warn">⚠ too few answers</span>`, wrong: `<span class="bad">✗ wrong answer</span>` };
const threads = (n) => known(n) ? `${+n.toFixed(1)} threads` : none;

function filling(run) {
  if (run.params.sizing) {
    const steps = run.params.sizing.steps.toSorted((a, b) => a.seats - b.seats), { synced_write_ns } = run.params.sizing.before;
    const disk = known(synced_write_ns) ? `A synced write to the idle disk took ${time(synced_write_ns)}.` : "The disk was not measured.";
    if (steps.length === 0) return note(`No size was measured. ${disk}`);
    const name = ({ stage, start_ns, end_ns }, repeats) => stage === "broker_lost" ? ", one broker lost" : `${repeats ? ", again" : ""}, for ${clock(Math.round((end_ns - start_ns) / 1e9))}`;
    const rows = steps.map((step, at) => {
      const of = (field) => { const value = most(step.brokers.map((broker) => broker[field])); return Number.isFinite(value) ? value : null; };
      const cpu = machine_share(run, step), written = of("written_bytes_per_second");
      return [`${count(step.seats)}${name(step, steps[at - 1]?.seats === step.seats)}`, `<b>${time(step.renew.p99_ns)}</b>`,
        step.renew_unanswered ? `<span class="warn">${count(step.renew_unanswered)}</span>` : count(step.renew_unanswered), `${percent(cpu)}${meter(cpu)}`,
        threads(of("waited_for_core")), threads(of("waited_for_disk")), known(written) ? `${megabytes(written)}/s` : none, VERDICTS[step.verdict] + (step.why.length ? ` <span class="soft">${text(step.why.join(", "))}</span>` : "")];
    });
    const sharing = run.servers.length ? ` The brokers and the load generator share ${plural(run.environment.cores, "core")}, so a lost broker frees CPU.` : "";
    return note(`Waits and writes are the highest of any broker. A size holds only if its last measurement meets all service levels.${sharing} ${disk}`) +
      table(["Seats", "Renewal p99", "No answer", "CPU used", "Waited for a core", "Waited for the disk", "Written", "Result"], rows);
  }
  const all = resources(run);
  if (all.length === 0) return "";
  const { cores } = run.environment, machine = run.machine;
  const leading = new Map(run.leaders.map((led) => [led.stream, led.server]));
  const process = (name, of) => {
    const streams = [...leading].filter(([, server]) => server === name), cpu = known(of.cpu_percent_mean) ? of.cpu_percent_mean / cores : null, wrote = mean_written(run, of);
    return [text(name), `${percent(cpu)}${meter(cpu)}`, known(of.cpu_wait_percent_mean) ? threads(of.cpu_wait_percent_mean / 100) : none, megabytes(of.rss_bytes_max),
      known(wrote) ? `${megabytes(wrote)}/s` : none, streams.length ? `${plural(streams.length, "stream")}${streams.some(([stream]) => stream.endsWith("_leases")) ? ", <b>the leases</b>" : ""}` : ""];
  };
  return note(`The resource nearest to full is on top. ${known(machine?.cpu_wait_percent_mean) ? `A task waited for a core in ${percent(machine.cpu_wait_percent_mean)} of the time.` : ""}`) +
    table(["Resource", "Used", "Busiest second"], all.map(({ name, share, peak, why }) =>
      [`${name}<span class="soft">: ${why}</span>`, `<b>${percent(share)}</b>${meter(share)}`, Number.isFinite(peak) ? percent(peak) : none])) +
    `<h3>By process</h3>` + table(["Process", "CPU of the machine", "Waited for a core", "Memory", "Written", "Leads"],
      [...run.servers.map((server) => process(server.name, server)), process("load generator", run.own)]);
}

/* ---- Percentiles */

function percentiles(run) {
  const all = groups(run).map((group) => ({ ...group, ...latencies_of_all(run, group.ops), missing: unanswered(run, group.ops) })), parts = phases(run);
  if (all.length === 0) return "";
  const ends = all.flatMap((group) => [group.p50_ns, group.max_ns]).filter((value) => finite(value) > 0), [low, high] = [Math.min(...ends), Math.max(...ends)];
  const place = (value) => Math.log(value / low) / (Math.log(high / low) || 1) * 100;
  const span = ({ p50_ns, p99_ns, max_ns, missing }) => known(p50_ns) && !missing ? `<span class="span" aria-hidden="true"><i style="left:${place(p50_ns)}%;width:${place(max_ns) - place(p50_ns)}%"></i>${
    known(p99_ns) ? `<i style="left:${place(p99_ns)}%"></i>` : ""}</span>` : "";
  const is_any_missing = unanswered(run) > 0;
  // A phase has the latencies of its answers only.
  const p99_in = (phase, group) => group.ops.length === 1 && !group.missing ? phase.ops[group.ops[0]]?.p99_ns : null;
  const by_phase = parts.length > 1 && parts.length < 4 ? parts.filter((phase) => all.some((group) => known(p99_in(phase, group)))) : [], grouped = all.some((group) => group.ops.length > 1);
  const rows = all.map((group) => [
    text(group.name), rate(sum(group.ops.map((name) => run.ops[name].ok)) / run.duration_ns * 1e9),
    ...is_any_missing ? [group.missing ? `<span class="bad">${count(group.missing)}</span>` : "0"] : [],
    latency_cell(group.p50_ns), `<b>${latency_cell(group.p99_ns)}</b>`, latency_cell(group.p99_9_ns), latency_cell(group.max_ns),
    ...by_phase.map((phase) => time(p99_in(phase, group))), span(group),
  ]);
  return `${note(`From the intended start to the answer, of ok answers. ${none} means too few answers.${grouped ? " Operations of one family are one row." : ""}${
    is_any_missing ? ` <span class="warn">An operation without an answer counts as slower than any other,</span> so a line ends where those begin.` : ""}`)}
    <div class="chart" aria-label="Latency by percentile"></div>` +
    table([grouped ? "Family" : "Operation", "Answers", ...is_any_missing ? ["No answer"] : [], "p50", "p99", "p99.9", "Slowest", ...by_phase.map((phase) => `p99, ${phase_name(phase.name)}`), "p50 to slowest"], rows);
}

function draw_percentiles(run, place) {
  const answers = ({ ops }) => sum(ops.map((name) => run.ops[name].ok)), all = groups(run).filter((group) => answers(group) >= 20).slice(0, 4);
  const until = Math.min(4, Math.max(2, Math.ceil(Math.log10(most(all.map(answers)))))), x = Array.from({ length: 81 }, (_, i) => 10 ** (i / 80 * until));
  const lines = all.map(({ name, ops }) => {
    const values = histogram_of_all(run, ops);
    return { name, print: time, values: x.map((beyond) => finite(quantile(values, 1 - 1 / beyond))) };
  });
  const values = lines.flatMap((line) => line.values).filter(known), marks = { 2: "p50", 10: "p90", 100: "p99", 1000: "p99.9", 10000: "p99.99" };
  if (!values.length) return place.remove();
  draw(place, {
    x, lines, at: { name: "Percentile", print: (beyond) => `p${+(100 - 100 / beyond).toPrecision(beyond < 100 ? 2 : 4)}` },
    scales: { x: { time: false, ...logarithmic, range: [1, 10 ** until] }, y: { ...logarithmic, range: range("percentiles", Math.min(...values), Math.max(...values), around) } },
    axes: [below({ splits: () => Object.keys(marks).map(Number).filter((mark) => mark <= 10 ** until), filter: (u, splits) => splits, values: (u, splits) => splits.map((split) => marks[split]) }),
      axis({ splits: latencies, values: (u, splits) => splits.map(short(time)) })],
  });
}

/* ---- Over time */

function over_time(run, i) {
  const names = ran(run).filter((name) => run.ops[name].ok > 0), streams = new Map();
  if (run.series.length === 0) return "";
  const moved = run.leaders.filter((led) => { const before = streams.get(led.stream); streams.set(led.stream, led.server); return before !== undefined; });
  const events = [...run.faults.map((fault) => [fault.t_ns, `${text(fault.server)} was ${text(fault.detail)}`]),
    ...moved.map((led) => [led.t_ns, `${led.server ? `${text(led.server)} led` : "no broker led"} <code>${text(led.stream.replace(/^KV_loadgen_[0-9a-f]+_/, ""))}</code>`])].sort((a, b) => a[0] - b[0]);
  const shown = events.slice(0, 20).map(([t, html]) => `<li>${clock(t / 1e9)}: ${html}</li>`).join("");
  return `${note("Darker cells have more of the answers. Bands are the phases of the run, and dashed lines are faults. Cells cover " + (run.params.sizing ? "the last long measurement." : "the measurement."))}
    <p><label>Latency of <select id="operation-${i}">${names.map((name) => `<option${name === main(run) ? " selected" : ""}>${text(name)}</option>`).join("")}</select></label></p>
    <div class="chart" data-of="latency" aria-label="Latency over time"></div>
    <h3>Operations that ended without an answer, each second</h3><div class="chart" data-of="unanswered" aria-label="Operations without an answer over time"></div>
    <h3>CPU, where 100 % is the whole machine</h3><div class="chart" data-of="cpu" aria-label="CPU over time"></div>
    <h3>Written to disk a second</h3><div class="chart" data-of="written" aria-label="Bytes written over time"></div>
    <h3>Seats held</h3><div class="chart" data-of="seats" aria-label="Seats held over time"></div>
    ${events.length ? `<h3>Faults and new leaders</h3><ul class="events">${shown}${events.length > 20 ? `<li>and ${count(events.length - 20)} more</li>` : ""}</ul>` : ""}`;
}

function draw_over_time(run, first, section) {
  const step = run.series_interval_ns, x_scale = { time: false, range: range("time", 0, end(run)) }, at = { name: "At", print: clock };
  const seconds = () => below({ values: (u, splits) => splits.map(clock) });
  const part = (name) => section.querySelector(`[data-of=${name}]`), choice = section.querySelector("select");
  const latency_chart = () => {
    const name = choice.value, blocks = cells(run, name), rows = blocks.flatMap((block) => [...block.rows.keys()]);
    const points = run.series.filter((point) => point.ops[name]).map((point) => ({ t_ns: point.t_ns + step / 2, value: point.ops[name].max_ns }));
    const [x, values] = joined([points]), highs = values.filter((value) => value > 0);
    const low = Math.min(...rows.map((row) => 10 ** (row / ROWS)), ...highs), high = Math.max(...rows.map((row) => 10 ** ((row + 1) / ROWS)), ...highs);
    return draw(part("latency"), {
      x, lines: [{ name: "slowest answer in each second", print: time, values, style: 1, width: 1.5, dots: true }], height: 15, at,
      scales: { x: x_scale, y: { ...logarithmic, range: range("latency", low, high, around) } },
      axes: [seconds(), axis({ splits: latencies, values: (u, splits) => splits.map(short(time)) })], hooks: { drawClear: [timeline(run, true), heat(blocks)] },
    });
  };
  let shown = choice.value ? latency_chart() : part("latency").remove();
  choice.addEventListener("change", () => {
    charts.splice(charts.findIndex(({ u }) => u === shown.u), 1);
    shown.u.destroy();
    shown.key.remove();
    if (RUNS.length === 1) extents.delete("latency");
    const place = part("latency");
    place.replaceWith(place.cloneNode(false));
    shown = latency_chart();
  });
  const linear = (name, lines, print, least) => {
    const place = part(name), [x, ...values] = lines.some((line) => line.data.some((point) => known(point.value))) ? joined(lines.map((line) => line.data)) : [[]];
    if (!x.length) {
      place.previousElementSibling.remove();
      return place.remove();
    }
    const high = Math.max(least, ...values.flat().filter(known)) * 1.08;
    draw(place, {
      x, lines: lines.map((line, i) => ({ ...line, print, values: values[i], width: 1.5 })), height: 9, at, scales: { x: x_scale, y: { range: range(name, 0, high) } },
      axes: [seconds(), axis({ filter: undefined, values: (u, splits) => splits.map(short(print)) })], hooks: { drawClear: [timeline(run, false)] },
    });
  };
  const { cores } = run.environment, cpu = (series) => series.map((point) => ({ t_ns: point.t_ns, value: known(point.cpu_percent) ? point.cpu_percent / cores : null }));
  const brokers = run.servers.filter((server) => server.series.length).slice(0, 4);
  const missing = unanswered_each_second(run);
  linear("unanswered", [{ name: "unknown or failed", style: 1, data: missing.some((point) => point.value > 0) ? missing : [] }], count, 1);
  linear("cpu", [...brokers.map((server) => ({ name: server.name, data: cpu(server.series) })), { name: "load generator", data: cpu(run.own.series), style: 4 },
    ...run.machine ? [{ name: "everything", data: cpu(run.machine.series), style: 5 }] : []], percent, 10);
  linear("written", brokers.map((server) => ({ name: server.name, data: written(server.series) })), megabytes, 1e4);
  linear("seats", [{ name: "seats", data: run.seats_held.map((point) => ({ t_ns: point.t_ns, value: point.seats })) }], count, 1);
}

/* ---- Every operation */

function operations(run) {
  const columns = ["Operation", "Answers", "ok", "Refused", "Unknown", "Errors", "Never started", "Never ended", "Requests", "p50", "p90", "p99", "p99.9", "Slowest", "Sent late, p99"];
  const warn = (n) => n ? `<span class="warn">${count(n)}</span>` : "0";
  const row = (name) => {
    const op = run.ops[name], { p50_ns, p90_ns, p99_ns, p99_9_ns, max_ns } = op.latency.corrected;
    return [text(name), rate((op.ok + op.refused) / run.duration_ns * 1e9), count(op.ok), count(op.refused), warn(op.unknown), warn(op.errors), warn(op.dropped), warn(op.in_flight),
      known(op.requests_per_op) ? digits(op.requests_per_op) : none, ...[p50_ns, p90_ns, p99_ns, p99_9_ns, max_ns, op.lateness.p99_ns].map(time)];
  };
  const rows = ran(run).sort().map(row);
  if (rows.length === 0) return "";
  return `<details><summary>${plural(rows.length, "operation")}</summary>
    ${note("Latency of ok and refused answers only. <i>Requests</i> is the mean number of requests to the brokers.")}${table(columns, rows)}</details>`;
}

/* ---- How to run it again */

const quoted = (word) => /^[\w\-=./:,@%+]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
function again(run) {
  const words = run.command.map(quoted), seeded = run.command.some((word) => word.startsWith("--seed"));
  const value = (of) => of === null ? "not known" : typeof of === "object" ? JSON.stringify(of) : of;
  const { sizing, range: _range, checks: _checks, ...params } = run.params, settings = { run_id: run.run_id, started_at: run.started_at, seed: run.seed, ...run.environment, ...params };
  return `<pre><code>${text(words.join(" "))}${seeded ? "" : ` --seed ${text(run.seed)}`}</code></pre>
    <details><summary>Machine, build and settings</summary><dl class="settings">${Object.entries(settings).map(([name, of]) => `<dt>${text(name)}</dt><dd>${text(value(of))}</dd>`).join("")}</dl></details>`;
}

/* ---- The page */

const SECTIONS = {
  growth: ["Growth", growth_table],
  checks: ["Checks", checks],
  reach: ["How far it goes", reach, draw_reach],
  percentiles: ["Percentiles", percentiles, draw_percentiles],
  over_time: ["Over time", over_time, draw_over_time],
  levels: ["Service levels", levels],
  checked: ["Answers checked", checked],
  filling: ["What fills up first", filling],
  by_load: ["Latency by load", by_load, draw_reach],
  operations: ["Every operation", operations],
  again: ["Run it again", again],
};

/* The page leads with what its load is for. The first sections exist only for their loads, and `size` is about capacity. */
function section_order() {
  const first = RUNS.at(-1).params.sizing ? ["reach", "filling", "levels"] : [];
  return [...new Set([...first, ...Object.keys(SECTIONS)])];
}

function about(run) {
  const { environment: env, params } = run, brokers = run.servers.length ? plural(run.servers.length, "broker") : "brokers elsewhere";
  return [`loadgen ${params.scenario}`, run.started_at.slice(0, 16).replace("T", " ") + " UTC", env.cpu_model, plural(env.cores, "core"),
    `${brokers} on nats-server ${env.nats_server_version}`, known(env.replicas) ? plural(env.replicas, "replica") : null, env.sync_interval === "always" ? "every write synced" : `synced every ${env.sync_interval}`]
    .filter((part) => !/null|undefined/.test(part)).map(text).join(" · ");
}

/* What changed between two runs, worst first. */
function comparison() {
  const shown = { WORSE: `<span class="bad">✗ worse</span>`, better: `<span class="good">✓ better</span>`, same: "same", "cannot tell": `<span class="soft">cannot tell</span>` };
  const rows = COMPARISON.rows.map((row) => [text(row.of), text(row.figure), text(row.before), text(row.after), row.ratio ? `× ${digits(row.ratio)}` : "", shown[row.finding]]);
  const changed = COMPARISON.rows.map((row) => ["WORSE", "better"].includes(row.finding)), pick = (is) => rows.filter((_, i) => changed[i] === is);
  const columns = ["Operation", "Figure", "Before", "After", "Ratio", "Result"];
  return `<section><h2>What changed</h2>${COMPARISON.only_advice.length ? `<ul class="warnings"><li><span class="warn">⚠</span> <b>These differences may not come from the build:</b> ${
    text(COMPARISON.only_advice.join("; "))}.</li></ul>` : ""}
    ${pick(true).length ? table(columns, pick(true)) : note("No figure is clearly better or worse.")}
    <details><summary>${plural(pick(false).length, "figure")} without a clear change</summary>${table(columns, pick(false))}</details></section>`;
}

function build() {
  const page = document.querySelector("main"), pair = RUNS.length > 1;
  const row = (html) => `<div class="runs">${RUNS.map((run, i) => `<div class="run">${html(run, i)}</div>`).join("")}</div>`;
  const heading = (run, i) => pair ? `<h2>${i ? "After" : "Before"}</h2><p class="about">${about(run)}</p><p class="answer">${marked(answer(run))}</p>`
    : `<p class="about">${about(run)}</p><h1>${marked(answer(run))}</h1>`;
  page.classList.toggle("pair", pair);
  const section = (name) => {
    const [title, html] = SECTIONS[name];
    return `<section id="${name}"><h2>${title}</h2>${row(html)}</section>`;
  };
  page.innerHTML = `<header>${pair ? "<h1>Two runs side by side</h1>" : ""}${row((run, i) => heading(run, i) + size_details(run) + summary(run) + warnings(run))}</header>${pair ? comparison() : ""}` +
    section_order().map(section).join("");
  document.title = `${answer(RUNS.at(-1)).replace(/[*`]/g, "")} – loadgen`;
  for (const name of section_order()) {
    const [, , fill] = SECTIONS[name];
    const parts = [...page.querySelectorAll(`#${name} .run`)];
    parts.forEach((part, i) => {
      const place = part.querySelector(".chart");
      if (place) fill(RUNS[i], place, part);
    });
    if (parts.every((part) => !part.hasChildNodes())) page.querySelector(`#${name}`).remove();
  }
  for (const { u } of charts) u.setData(u.data);
}

/* Charts and tables follow the width of the page. */
function fit() {
  for (const { u, place, height } of charts) u.setSize({ width: place.clientWidth, height: height * rem() });
  for (const table of document.querySelectorAll("table")) {
    table.classList.remove("folded");
    table.classList.toggle("folded", table.offsetWidth > table.parentElement.clientWidth + 1);
  }
}
function print(printing) {
  document.documentElement.classList.toggle("printing", printing);
  for (const details of document.querySelectorAll("details")) details.open = printing;
  fit();
}

if (HISTORY) build_history(document.querySelector("main"), HISTORY);
else build();
fit();
addEventListener("resize", fit);
addEventListener("toggle", fit, true);
addEventListener("beforeprint", () => print(true));
addEventListener("afterprint", () => print(false));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", fit);
