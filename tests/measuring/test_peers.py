"""`benches/peers.py` draws its chart from reports, and calls no close row won."""

import json
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

SCRIPT = Path(__file__).parents[2] / "benches" / "peers.py"
OPERATIONS = ["claim", "reclaim", "release", "renew", "renew_latency", "list_resting", "lock", "handover", "failover"]


def write_reports(directory, engine, **changes):
    """Crewlet's median is `engine` in every row, and that of each other design is 100."""
    figures = {f"{op}/{design}": [100, 90, 400] for op in OPERATIONS for design in ["etcd", "etcd_node", "etcd_batch"]}
    figures |= {f"{op}/engine": [1, engine, 1000] for op in OPERATIONS}
    environment = {"cores": 2, "cpu_model": "A & B", "nats_server_version": "2.15.1"}
    params = {"etcd": "3.5.30", "figures": figures}
    report = {"verdict": "ok", "interrupted": False, "ops": {}, "environment": environment, "params": params} | changes
    for run in ["single", "burst-20", "locks", "seats", "bound", "records", "failover"]:
        (directory / run).mkdir()
        (directory / run / "report.json").write_text(json.dumps(report))


def chart(directory):
    return subprocess.run([sys.executable, SCRIPT, "chart", directory], capture_output=True, text=True, check=False)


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
    drawn = chart(tmp_path)
    assert drawn.returncode == 0, drawn.stderr
    texts = [text.text for text in ElementTree.fromstring(drawn.stdout).iterfind("{*}text")]
    assert texts[texts.index("Releases") + 1] == of_rate
    assert texts[texts.index("A free lock and its release") + 1] == of_time


@pytest.mark.parametrize(
    "changes", [{"verdict": "anomaly"}, {"interrupted": True}, {"ops": {"release/etcd_node": {"unknown": 1}}}]
)
def test_chart_refuses_a_disturbed_run(tmp_path, changes):
    write_reports(tmp_path, 200, **changes)
    drawn = chart(tmp_path)
    assert (drawn.returncode, drawn.stdout) == (1, "")
    assert drawn.stderr.startswith("peers.py: ")
