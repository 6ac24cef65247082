"""`benches/peers.py` compares with etcd's best design, calls no close row won, and shows a win as a ratio above 1."""

import json
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

SCRIPT = Path(__file__).parents[2] / "benches" / "peers.py"
OPERATIONS = [
    *["claim", "reclaim", "reclaim_offered", "release", "renew", "renew_latency", "list", "list_resting"],
    *["lock", "handover", "failover", "freeze", "crash"],
]
RUNS_AT_BOTH_DISTANCES = ["single", "burst-20", "burst-512", "locks"]
RUNS = [
    *RUNS_AT_BOTH_DISTANCES,
    *[f"{run}-2ms" for run in RUNS_AT_BOTH_DISTANCES],
    *["seats", "bound", "records", "failover", "other-losses"],
]


def write_reports(directory, engine, figures=None, unknown=None, **changes):
    """Crewlet's median is `engine` in every row, and that of each design of etcd is 100, apart from `figures`."""
    rounds = {f"{op}/{design}": [100, 90, 400] for op in OPERATIONS for design in ["etcd", "etcd_node", "etcd_batch"]}
    rounds |= {f"{op}/{design}": [1, engine, 1000] for op in OPERATIONS for design in ["engine", "library"]}
    rounds |= figures or {}
    ops = {turn: {"latency_ok": {"service": {"p50_ns": 2_000_000}}, "unknown": int(turn == unknown)} for turn in rounds}
    environment = {"cores": 2, "cpu_model": "A & B", "nats_server_version": "2.15.1"}
    params = {"etcd": "3.5.30", "figures": rounds}
    report = {"verdict": "ok", "interrupted": False, "ops": ops, "environment": environment, "params": params} | changes
    for run in RUNS:
        (directory / run).mkdir()
        (directory / run / "report.json").write_text(json.dumps(report))


def peers(command, directory):
    return subprocess.run([sys.executable, SCRIPT, command, directory], capture_output=True, text=True, check=False)


def cells_by_title(command, directory):
    printed = peers(command, directory)
    assert printed.returncode == 0, printed.stderr
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in printed.stdout.splitlines()[4:]]
    return {row[0]: row[1:] for row in rows}


@pytest.mark.parametrize(
    ("engine", "of_rate", "of_time"),
    [
        (119, "about equal", "about equal"),
        (84, "about equal", "about equal"),
        (130, "Crewlet, 1.3x", "etcd, 1.3x"),
        (25, "etcd, 4.0x", "Crewlet, 4.0x"),
    ],
)
def test_chart_names_a_winner_only_beyond_a_fifth(tmp_path, engine, of_rate, of_time):
    write_reports(tmp_path, engine)
    drawn = peers("chart", tmp_path)
    assert drawn.returncode == 0, drawn.stderr
    texts = [text.text for text in ElementTree.fromstring(drawn.stdout).iterfind("{*}text")]
    assert texts[texts.index("Fresh claims, 100 x 1") + 1] == of_rate
    assert texts[texts.index("A free lock and its release") + 1] == of_time


def test_summary_compares_with_the_best_design_and_a_higher_ratio_is_better(tmp_path):
    write_reports(tmp_path, 200, {"claim/etcd_batch": [800] * 3, "list/etcd": [50] * 3, "list/kv": [1] * 3})
    rows = cells_by_title("summary", tmp_path)
    ratio = "**0.25** (0.00 to 1.25)"
    assert rows["Fresh claims, 100 x 20"] == ["200/s, 2 ms", "800/s, 2 ms", ratio, ratio]
    assert rows["A listing of the seats"] == ["200 s", "50 s", "**0.25** (0.05 to 50.00)", ""]


def test_table_has_the_rows_of_the_summary_and_the_other_designs(tmp_path):
    write_reports(tmp_path, 200, {"release/kv": [400] * 3})
    rows = cells_by_title("table", tmp_path)
    assert set(cells_by_title("summary", tmp_path)) < set(rows)
    assert rows["Releases, 100 x 1"][4].startswith("400/s, 2 ms<br>**0.50**")
    assert "Offered claims, 3 x 512, at 2 ms" in rows


@pytest.mark.parametrize("command", ["summary", "table", "chart"])
@pytest.mark.parametrize(
    "changes",
    [
        {"verdict": "anomaly"},
        {"interrupted": True},
        {"unknown": "claim/etcd_node"},
        {"figures": {"freeze/engine": [1, None, 2]}},
        {"figures": {"freeze/engine": []}},
    ],
)
def test_a_disturbed_run_is_refused(tmp_path, command, changes):
    write_reports(tmp_path, 200, **changes)
    printed = peers(command, tmp_path)
    assert (printed.returncode, printed.stdout) == (1, "")
    assert printed.stderr.startswith("peers.py: ")


@pytest.mark.parametrize("text", ["", '{"verdict": "o', "{}"])
def test_a_damaged_report_is_named(tmp_path, text):
    write_reports(tmp_path, 200)
    damaged = tmp_path / "locks" / "report.json"
    damaged.write_text(text)
    assert peers("summary", tmp_path).stderr.startswith(f"peers.py: {damaged} is no whole report")
