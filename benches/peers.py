#!/usr/bin/env python3
"""Measures Crewlet beside its alternatives, and draws the manual's table and the README's chart from the reports.

`measure` needs `loadgen` with the feature `peers`, and etcd, on PATH. It skips the runs whose reports exist.
Tests: `tests/measuring/test_peers.py`.
"""

import argparse
import json
import math
import signal
import statistics
import subprocess
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path
from typing import Any

ROUNDS = 3

# A row is won or lost only if the larger figure exceeds the smaller one by this factor.
CLEAR_FACTOR = 1.2

CLAIMS = "--work reclaim_offered --against kv,etcd_node,raw"

# The arguments of `loadgen peers`, by the name of the run. These run on loopback, and again with a round trip of 2 ms.
RUNS_AT_BOTH_DISTANCES = {
    "single": CLAIMS,
    "burst-20": f"{CLAIMS},etcd_batch --burst 20",
    "burst-512": f"{CLAIMS},etcd_batch --burst 512 --nodes 3",
    "locks": "--work lock,handover --against etcd,library",
}
RUNS_ON_LOOPBACK = {
    "seats": "--work renew,list,release,reclaim --against kv,etcd,etcd_node --duration 12s",
    "bound": "--work renew --against etcd_node --bound",
    "records": "--work list_resting --against etcd_node --duration 9s",
    "failover": "--work failover,crash --against etcd_node --brokers 1",
}
DISTANCES = {"": "", "-2ms": " --round-trip 2ms"}

# The columns of the table. A design without its own figure in a run has an empty cell.
DESIGNS = {
    "engine": "Crewlet",
    "etcd_node": "etcd, a lease for each node",
    "etcd_batch": "the same, many claims in a transaction",
    "etcd": "etcd, a lease for each seat",
    "kv": "async-nats KV",
    "raw": "raw requests",
}


@dataclass(frozen=True)
class Row:
    """One operation of one run."""

    title: str
    run: str
    operation: str
    # `rate`, `time` or `cpu`.
    unit: str
    # The design that stands for Crewlet.
    own: str = "engine"


def rows_at(suffix: str, where: str) -> list[Row]:
    shapes = {"single": "100 x 1", "burst-20": "100 x 20", "burst-512": "3 x 512"}
    kinds = {"claim": "fresh", "reclaim_offered": "offered"}
    claims = [
        Row(f"{kind} claims, {shape}{where}", run + suffix, operation, "rate")
        for run, shape in shapes.items()
        for operation, kind in kinds.items()
    ]
    return [
        *claims,
        Row(f"a free lock and its release{where}", "locks" + suffix, "lock", "time"),
        Row(f"a handover over HTTP{where}", "locks" + suffix, "handover", "time"),
        Row(f"a handover in the library{where}", "locks" + suffix, "handover", "time", own="library"),
    ]


FRESH = Row("fresh claims, 100 x 1, beside all designs", "seats", "claim", "rate")
RECLAIMS = Row("claims of released seats without an offer, 100 x 1", "seats", "reclaim", "rate")
RELEASES = Row("releases, 100 x 1", "seats", "release", "rate")
HOLDING = Row("holding the seats, servers' CPU", "seats", "renew", "cpu")
HOLDING_BOUND = Row("the same with bound seats", "bound", "renew", "cpu")
RENEWAL = Row("a renewal", "seats", "renew_latency", "time")
RELISTING = Row("a repeated listing of 10,000 records, after ten changes", "records", "list_resting", "time")
FAILOVER = Row("the pause after `kill -9` of the leading broker", "failover", "failover", "time")
CRASH = Row("the same when only its node dies", "failover", "crash", "time")
TABLE = [
    *rows_at("", ""),
    FRESH,
    RECLAIMS,
    RELEASES,
    HOLDING,
    HOLDING_BOUND,
    RENEWAL,
    Row("a renewal with bound seats", "bound", "renew_latency", "time"),
    Row("a listing of the seats", "seats", "list", "time"),
    RELISTING,
    FAILOVER,
    CRASH,
    *rows_at("-2ms", ", at 2 ms"),
]

# The bars of the chart: a label, a row, and the design of etcd that it is compared with.
CHART = [
    ("Claims, one at a time", Row("", "single", "claim", "rate"), "etcd_node"),
    ("   against an etcd lease for each seat", FRESH, "etcd"),
    ("Claims, in bursts of 20", Row("", "burst-20", "claim", "rate"), "etcd_node"),
    ("   against 20 in one etcd transaction", Row("", "burst-20", "claim", "rate"), "etcd_batch"),
    ("Claims of released seats, not offered", RECLAIMS, "etcd_node"),
    ("Releases", RELEASES, "etcd_node"),
    ("Server CPU to hold the seats", HOLDING, "etcd_node"),
    ("   against an etcd lease for each seat", HOLDING, "etcd"),
    ("   with bound seats", HOLDING_BOUND, "etcd_node"),
    ("Time of a renewal", RENEWAL, "etcd_node"),
    ("Listing again after ten changes", RELISTING, "etcd"),
    ("A free lock and its release", Row("", "locks", "lock", "time"), "etcd"),
    ("Handing a lock over, by HTTP", Row("", "locks", "handover", "time"), "etcd"),
    ("Pause after the leading broker dies", FAILOVER, "etcd_node"),
]


class Unusable(Exception):
    """A report is missing, or cannot be published."""


def measure(directory: Path) -> None:
    runs = {name: f"peers --rounds {ROUNDS} {arguments}" for name, arguments in RUNS_ON_LOOPBACK.items()}
    for suffix, distance in DISTANCES.items():
        for name, arguments in RUNS_AT_BOTH_DISTANCES.items():
            runs[name + suffix] = f"peers --rounds {ROUNDS} {arguments}{distance}"
        for number in range(ROUNDS):
            runs[f"shards-start-{number}{suffix}"] = f"shards{distance}"
            runs[f"shards-burst-{number}{suffix}"] = f"peers --rounds 1 --work claim --against raw --burst 20{distance}"
    for name, arguments in runs.items():
        if not (directory / name / "report.json").exists():
            print(f"loadgen {arguments}", flush=True)
            command = ["loadgen", *arguments.split(), "--out", str(directory / name)]
            if arguments.startswith("shards"):
                run_until_first_join(command)
            else:
                subprocess.run(command, check=True)


def run_until_first_join(command: list[str]) -> None:
    """Interrupts `loadgen shards` after its start, because the other steps take minutes."""
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as loadgen:
        if any(" join " in line for line in loadgen.stderr or []):
            loadgen.send_signal(signal.SIGINT)
        loadgen.communicate()


def read(directory: Path, run: str) -> Any:
    path = directory / run / "report.json"
    if not path.exists():
        raise Unusable(f"{path} is missing: run `measure` first")
    report = json.loads(path.read_text())
    is_whole = not report["interrupted"] or run.startswith("shards-start")
    if report["verdict"] != "ok" or not is_whole:
        raise Unusable(f"{path} is of a run that failed or was interrupted: delete it, and run `measure` again")
    return report


def rounds_of(report: Any, row: Row, design: str) -> list[float]:
    """The figure of each round. It is empty for a design that the run lacks."""
    turn = f"{row.operation}/{design}"
    rounds: list[float] = report["params"]["figures"].get(turn, [])
    counts = report["ops"].get(turn, {})
    if None in rounds or counts.get("unknown") or counts.get("errors"):
        raise Unusable(f"{turn} of the run {row.run} has a round without a figure, or requests without an answer")
    return rounds


def ratio_of(own: list[float], other: list[float]) -> float:
    return statistics.median(own) / statistics.median(other)


def ratio_with_range(own: list[float], other: list[float]) -> str:
    paired = [mine / theirs for mine, theirs in zip(own, other, strict=True)]
    return f"**{ratio_of(own, other):.2f}** ({min(paired):.2f} to {max(paired):.2f})"


def time_text(seconds: float) -> str:
    return f"{seconds:.3g} s" if seconds >= 0.9995 else f"{seconds * 1000:.3g} ms"


def figure_text(report: Any, row: Row, design: str) -> str:
    figure = statistics.median(rounds_of(report, row, design))
    if row.unit == "time":
        return time_text(figure)
    if row.unit == "cpu":
        return f"{figure:.1f} % of a core"
    latency = report["ops"][f"{row.operation}/{design}"]["latency_ok"]["service"]["p50_ns"]
    return f"{round(figure, -2):,.0f}/s, {time_text(latency / 1e9)}"


def cells_of(report: Any, row: Row) -> list[str]:
    own = rounds_of(report, row, row.own)
    cells = dict.fromkeys(DESIGNS, "")
    cells["engine"] = figure_text(report, row, row.own)
    for design in list(DESIGNS)[1:]:
        if other := rounds_of(report, row, design):
            # Locks and plain records have no lease for each seat, although their turns are named `etcd`.
            column = "etcd_node" if row.operation in ("lock", "handover", "list_resting") else design
            cells[column] = f"{figure_text(report, row, design)}<br>{ratio_with_range(own, other)}"
    return [row.title, *cells.values()]


def shards_line(directory: Path, suffix: str, where: str) -> str:
    shards, bursts = [], []
    for number in range(ROUNDS):
        start = read(directory, f"shards-start-{number}{suffix}")["params"]["figures"]["steps"][0]
        shards.append(start["granting_ns"] / 1e9)
        burst = read(directory, f"shards-burst-{number}{suffix}")["params"]
        bursts.append(burst["seats"] / burst["figures"]["claim/engine"][0])
    took = time_text(statistics.median(shards))
    ratio = ratio_with_range(shards, bursts)
    return f"Shards{where}, from the first grant to the last: {took}, {ratio} times the time of the bursts"


def machine_of(report: Any) -> str:
    environment = report["environment"]
    servers = f"nats-server {environment['nats_server_version']}, etcd {report['params']['etcd']}"
    return f"{environment['cores']} cores ({environment['cpu_model']}), {servers}"


def table(directory: Path) -> str:
    lines = [["work", *DESIGNS.values()], ["---"] * (1 + len(DESIGNS))]
    lines += [cells_of(read(directory, row.run), row) for row in TABLE]
    text = "\n".join("| " + " | ".join(cells) + " |" for cells in lines)
    shards = [shards_line(directory, "", ""), shards_line(directory, "-2ms", " at 2 ms")]
    return "\n".join([machine_of(read(directory, "single")), "", text, "", *shards])


def advantage_of(report: Any, row: Row, design: str) -> float:
    """By what factor Crewlet is better. Below 1, the other design is."""
    other = rounds_of(report, row, design)
    if not other:
        raise Unusable(f"the run {row.run} has no figure of {design}: put etcd on PATH, and measure it again")
    ratio = ratio_of(rounds_of(report, row, row.own), other)
    return ratio if row.unit == "rate" else 1 / ratio


def verdict(advantage: float) -> tuple[str, str]:
    """The words beside a bar, and its colour."""
    factor = max(advantage, 1 / advantage)
    if factor <= CLEAR_FACTOR:
        return "about equal", "#8c959f"
    return (f"Crewlet, {factor:.1f}x", "#0969da") if advantage > 1 else (f"etcd, {factor:.1f}x", "#bc4c00")


def chart(directory: Path) -> str:
    """An SVG with a bar for each row, on a logarithmic axis. The longest bar sets the scale."""
    width, axis, longest, top, line = 760, 500, 150, 34, 22
    advantages = [advantage_of(read(directory, row.run), row, design) for _, row, design in CHART]
    scale = longest / max(math.log(2), *(abs(math.log(advantage)) for advantage in advantages))
    bottom = top + line * len(CHART)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{bottom + 30}" role="img" '
        'font-family="sans-serif" font-size="13" fill="#1f2328">',
        "<title>Crewlet beside etcd: which is better, and by what factor</title>",
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="{axis - 8}" y="20" text-anchor="end" font-weight="bold">etcd is better</text>',
        f'<text x="{axis + 8}" y="20" font-weight="bold">Crewlet is better</text>',
    ]
    for place, ((label, _, _), advantage) in enumerate(zip(CHART, advantages, strict=True)):
        words, colour = verdict(advantage)
        y = top + line * place
        end = axis + scale * math.log(advantage)
        beside = f'x="{end + 6:.0f}"' if advantage > 1 else f'x="{end - 6:.0f}" text-anchor="end"'
        indent = 4 * (len(label) - len(label.lstrip()))
        parts += [
            f'<text x="{10 + indent}" y="{y + 12}">{escape(label.strip())}</text>',
            f'<rect x="{min(axis, end):.0f}" y="{y}" width="{abs(end - axis):.0f}" height="15" fill="{colour}"/>',
            f'<text {beside} y="{y + 12}">{words}</text>',
        ]
    caption = f"{machine_of(read(directory, 'single'))}. A selection, on a logarithmic axis."
    parts += [
        f'<path d="M{axis} 8V{bottom}" stroke="#1f2328"/>',
        f'<text x="10" y="{bottom + 18}" fill="#59636e" font-size="12">{escape(caption)}</text>',
        "</svg>",
    ]
    return "\n".join(parts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["measure", "table", "chart"])
    parser.add_argument("directory", type=Path, help="has a directory for the report of each run")
    arguments = parser.parse_args()
    try:
        if arguments.command == "measure":
            measure(arguments.directory)
        else:
            print({"table": table, "chart": chart}[arguments.command](arguments.directory))
    except (Unusable, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"peers.py: {error}")


if __name__ == "__main__":
    main()
