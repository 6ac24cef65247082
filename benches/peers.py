#!/usr/bin/env python3
"""Measures Crewlet beside its alternatives, and prints tables and the README's chart from the reports.

`measure` needs `loadgen` with the feature `peers`, and etcd, on PATH. It skips the runs whose reports exist.
`summary` and `chart` show the main rows beside etcd's best design, and `table` every row beside every design.
In all three, a ratio above 1 means that Crewlet is better. Tests: `tests/measuring/test_peers.py`.
"""

import argparse
import json
import math
import statistics
import subprocess
import sys
from dataclasses import dataclass, replace
from html import escape
from pathlib import Path
from typing import Any, Literal

# A row is won or lost only if the larger figure exceeds the smaller one by this factor.
CLEAR_FACTOR = 1.2

CLAIMS = "--rounds 3 --work reclaim_offered --against kv,etcd_node,raw"

# The arguments of `loadgen peers`, by the name of the run. These run on loopback, and again with a round trip of 2 ms.
RUNS_AT_BOTH_DISTANCES = {
    "single": CLAIMS,
    "burst-20": f"{CLAIMS},etcd_batch --burst 20",
    "burst-512": f"{CLAIMS},etcd_batch --burst 512 --nodes 3",
    "locks": "--rounds 3 --work lock,handover --against etcd,library",
}
RUNS_ON_LOOPBACK = {
    "seats": "--rounds 3 --work renew,list,release,reclaim --against kv,etcd,etcd_node --duration 12s",
    "bound": "--rounds 3 --work renew --against etcd_node --bound",
    "records": "--rounds 3 --work list_resting --against etcd_node --duration 9s",
    # An election draws a random delay, so these need more rounds.
    "failover": "--rounds 10 --work failover,freeze --against etcd_node --brokers 1",
    "other-losses": "--rounds 3 --work failover,crash --against etcd_node,library --brokers 1",
}

# The rivals, which are the columns of the full table.
ETCD_DESIGNS = {
    "etcd_node": "etcd, a lease for each node",
    "etcd_batch": "the same, many claims in a transaction",
    "etcd": "etcd, a lease for each seat",
}
DESIGNS = ETCD_DESIGNS | {"kv": "async-nats KV", "raw": "raw requests"}


@dataclass(frozen=True)
class Row:
    """One operation of one run."""

    title: str
    run: str
    operation: str
    unit: Literal["rate", "time", "cpu"]
    # The design that stands for Crewlet.
    own: str = "engine"

    def at_2_ms(self) -> "Row":
        return replace(self, title=f"{self.title}, at 2 ms", run=f"{self.run}-2ms")


# What users do most, and what they wait for. Choose these rows before you measure.
MAIN_ROWS = [
    Row("Fresh claims, 100 x 1", "single", "claim", "rate"),
    Row("Offered claims, 100 x 1", "single", "reclaim_offered", "rate"),
    Row("Fresh claims, 100 x 20", "burst-20", "claim", "rate"),
    Row("Servers' CPU to hold the seats", "seats", "renew", "cpu"),
    Row("A listing of the seats", "seats", "list", "time"),
    Row("A free lock and its release", "locks", "lock", "time"),
    Row("A lock's handover, in Rust", "locks", "handover", "time", own="library"),
    Row("A lock's handover, over HTTP", "locks", "handover", "time"),
    Row("Pause after the leader is killed", "failover", "failover", "time"),
    Row("Pause after the leader freezes", "failover", "freeze", "time"),
    Row("Pause after a kill, on an external NATS", "other-losses", "failover", "time", own="library"),
]
FURTHER_ROWS = [
    Row("Offered claims, 100 x 20", "burst-20", "reclaim_offered", "rate"),
    Row("Fresh claims, 3 x 512", "burst-512", "claim", "rate"),
    Row("Offered claims, 3 x 512", "burst-512", "reclaim_offered", "rate"),
    Row("Fresh claims, 100 x 1, beside all designs", "seats", "claim", "rate"),
    Row("Claims of released seats without an offer, 100 x 1", "seats", "reclaim", "rate"),
    Row("Releases, 100 x 1", "seats", "release", "rate"),
    Row("A renewal", "seats", "renew_latency", "time"),
    Row("Servers' CPU to hold bound seats, which is mostly their idle cost", "bound", "renew", "cpu"),
    Row("A renewal with bound seats", "bound", "renew_latency", "time"),
    Row("A node's repeated listing of its records, after ten changes", "records", "list_resting", "time"),
    Row("Pause after a kill of the leader's node alone", "other-losses", "crash", "time"),
]


class Unusable(Exception):
    """A report is missing, or cannot be published."""


def measure(directory: Path) -> None:
    at_2_ms = {f"{name}-2ms": f"{arguments} --round-trip 2ms" for name, arguments in RUNS_AT_BOTH_DISTANCES.items()}
    for name, arguments in (RUNS_AT_BOTH_DISTANCES | RUNS_ON_LOOPBACK | at_2_ms).items():
        if not (directory / name / "report.json").exists():
            print(f"loadgen peers {arguments}", flush=True)
            subprocess.run(["loadgen", "peers", *arguments.split(), "--out", str(directory / name)], check=True)


def read(directory: Path, run: str) -> Any:
    path = directory / run / "report.json"
    if not path.exists():
        raise Unusable(f"{path} is missing: run `measure` first")
    try:
        report = json.loads(path.read_text())
        is_sound = report["verdict"] == "ok" and not report["interrupted"]
    except (ValueError, KeyError) as error:
        raise Unusable(f"{path} is no whole report: delete it, and run `measure` again") from error
    if not is_sound:
        raise Unusable(f"{path} is of a run that failed or was interrupted: delete it, and run `measure` again")
    return report


def time_text(seconds: float) -> str:
    return f"{seconds:.3g} s" if seconds >= 0.9995 else f"{seconds * 1000:.3g} ms"


class Comparison:
    """The figures of one row."""

    def __init__(self, directory: Path, row: Row) -> None:
        self.row = row
        self.report = read(directory, row.run)
        if not self.rounds(row.own):
            raise Unusable(f"{directory / row.run} lacks {row.operation}/{row.own}: delete it, and measure again")

    def rounds(self, design: str) -> list[float]:
        """The figure of each round. It is empty for a design that the run lacks."""
        turn = f"{self.row.operation}/{design}"
        rounds: list[float] = self.report["params"]["figures"].get(turn, [])
        counts = self.report["ops"].get(turn, {})
        if None in rounds or counts.get("unknown") or counts.get("errors"):
            raise Unusable(f"{turn} of the run {self.row.run} lacks the figure of a round, or an answer")
        return rounds

    def ratio(self, own: float, other: float) -> float:
        return own / other if self.row.unit == "rate" else other / own

    def advantage(self, design: str) -> float:
        """By what factor Crewlet's median is better. Below 1, that of the other design is."""
        return self.ratio(statistics.median(self.rounds(self.row.own)), statistics.median(self.rounds(design)))

    def best_of_etcd(self) -> str:
        measured = [design for design in ETCD_DESIGNS if self.rounds(design)]
        if not measured:
            raise Unusable(f"the run {self.row.run} has no figure of etcd: put it on PATH, and measure that run again")
        return min(measured, key=self.advantage)

    def advantage_text(self, design: str) -> str:
        pairs = zip(self.rounds(self.row.own), self.rounds(design), strict=True)
        of_rounds = [self.ratio(own, other) for own, other in pairs]
        return f"**{self.advantage(design):.2f}** ({min(of_rounds):.2f} to {max(of_rounds):.2f})"

    def figure_text(self, design: str) -> str:
        figure = statistics.median(self.rounds(design))
        if self.row.unit == "time":
            return time_text(figure)
        if self.row.unit == "cpu":
            return f"{figure:.1f} % of a core"
        latency = self.report["ops"][f"{self.row.operation}/{design}"]["latency_ok"]["service"]["p50_ns"]
        return f"{round(figure, -2):,.0f}/s, {time_text(latency / 1e9)}"


def machine_of(directory: Path) -> str:
    report = read(directory, "single")
    environment = report["environment"]
    servers = f"nats-server {environment['nats_server_version']}, etcd {report['params']['etcd']}"
    return f"{environment['cores']} cores ({environment['cpu_model']}), {servers}"


def markdown(directory: Path, heads: list[str], lines: list[list[str]]) -> str:
    rows = ["| " + " | ".join(cells) + " |" for cells in [heads, ["---"] * len(heads), *lines]]
    return "\n".join([machine_of(directory), "", *rows])


def summary(directory: Path) -> str:
    lines = []
    for row in MAIN_ROWS:
        near = Comparison(directory, row)
        rival = near.best_of_etcd()
        at_2_ms = ""
        if row.run in RUNS_AT_BOTH_DISTANCES:
            far = Comparison(directory, row.at_2_ms())
            at_2_ms = far.advantage_text(far.best_of_etcd())
        figures = [near.figure_text(row.own), near.figure_text(rival)]
        lines.append([row.title, *figures, near.advantage_text(rival), at_2_ms])
    return markdown(directory, ["work", "Crewlet", "etcd", "ratio", "ratio at 2 ms"], lines)


def table(directory: Path) -> str:
    rows = MAIN_ROWS + FURTHER_ROWS
    rows += [row.at_2_ms() for row in rows if row.run in RUNS_AT_BOTH_DISTANCES]
    lines = []
    for row in rows:
        comparison = Comparison(directory, row)
        cells = dict.fromkeys(DESIGNS, "")
        for design in filter(comparison.rounds, DESIGNS):
            # Locks and plain records have no lease for each seat, although their turns are named `etcd`.
            column = "etcd_node" if row.operation in ("lock", "handover", "list_resting") else design
            cells[column] = f"{comparison.figure_text(design)}<br>{comparison.advantage_text(design)}"
        lines.append([row.title, comparison.figure_text(row.own), *cells.values()])
    return markdown(directory, ["work", "Crewlet", *DESIGNS.values()], lines)


def verdict(advantage: float) -> tuple[str, str]:
    """The words beside a bar, and its colour."""
    factor = max(advantage, 1 / advantage)
    if factor <= CLEAR_FACTOR:
        return "about equal", "#8c959f"
    return (f"Crewlet, {factor:.1f}x", "#0969da") if advantage > 1 else (f"etcd, {factor:.1f}x", "#bc4c00")


def chart(directory: Path) -> str:
    """An SVG with a bar for each main row, on a logarithmic axis. The longest bar sets the scale."""
    width, axis, longest, top, line = 760, 500, 150, 34, 22
    comparisons = [Comparison(directory, row) for row in MAIN_ROWS]
    advantages = [comparison.advantage(comparison.best_of_etcd()) for comparison in comparisons]
    scale = longest / max(math.log(2), *(abs(math.log(advantage)) for advantage in advantages))
    bottom = top + line * len(MAIN_ROWS)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{bottom + 30}" role="img" '
        'font-family="sans-serif" font-size="13" fill="#1f2328">',
        "<title>Crewlet beside etcd: which is better, and by what factor</title>",
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="{axis - 8}" y="20" text-anchor="end" font-weight="bold">etcd is better</text>',
        f'<text x="{axis + 8}" y="20" font-weight="bold">Crewlet is better</text>',
    ]
    for place, (row, advantage) in enumerate(zip(MAIN_ROWS, advantages, strict=True)):
        words, colour = verdict(advantage)
        y = top + line * place
        end = axis + scale * math.log(advantage)
        beside = f'x="{end + 6:.0f}"' if advantage > 1 else f'x="{end - 6:.0f}" text-anchor="end"'
        parts += [
            f'<text x="10" y="{y + 12}">{escape(row.title)}</text>',
            f'<rect x="{min(axis, end):.0f}" y="{y}" width="{abs(end - axis):.0f}" height="15" fill="{colour}"/>',
            f'<text {beside} y="{y + 12}">{words}</text>',
        ]
    caption = f"{machine_of(directory)}. The axis is logarithmic."
    parts += [
        f'<path d="M{axis} 8V{bottom}" stroke="#1f2328"/>',
        f'<text x="10" y="{bottom + 18}" fill="#59636e" font-size="12">{escape(caption)}</text>',
        "</svg>",
    ]
    return "\n".join(parts)


def main() -> None:
    printers = {"summary": summary, "table": table, "chart": chart}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["measure", *printers])
    parser.add_argument("directory", type=Path, help="has a directory for the report of each run")
    arguments = parser.parse_args()
    try:
        if arguments.command == "measure":
            measure(arguments.directory)
        else:
            print(printers[arguments.command](arguments.directory))
    except (Unusable, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"peers.py: {error}")


if __name__ == "__main__":
    main()
