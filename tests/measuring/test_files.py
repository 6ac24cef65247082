"""The readers of other projects read the files of a run: HdrHistogram's interval log, and JUnit XML."""

import json
import math
import os
import signal
import subprocess
import time
from collections import defaultdict

import pytest
from hdrh.histogram import HdrHistogram
from hdrh.log import HistogramLogReader
from junitparser import Failure, JUnitXml

FLEET = ["fleet", "--nodes", "4", "--claimers", "4", "--claims", "40", "--warmup", "1s"]
PERCENTILES = {50: "p50_ns", 90: "p90_ns", 99: "p99_ns"}


def histogram():
    return HdrHistogram(1, 3600 * 10**9, 3)


def read_logs(*runs, **period):
    """The histogram of each tag, over the logs of these runs."""
    tags = defaultdict(histogram)
    for run in runs:
        reader = HistogramLogReader(str(run / "latency.hlog"), histogram())
        while interval := reader.get_next_interval_histogram(**period):
            tags[interval.get_tag()].add(interval)
        reader.close()
    return tags


def report_of(run):
    return json.loads((run / "report.json").read_text())


def start(run, *arguments):
    command = [os.environ["LOADGEN"], "-v", *FLEET, *arguments, "--out", run, "--junit", run / "junit.xml"]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def assert_percentile(found, percentile, expected_ns, digits):
    """The two libraries may round a rank to different neighbours, so the expected value lies between those."""
    count = found.get_total_count()
    rank = math.ceil(count * percentile / 100)
    low, high = (found.get_value_at_percentile(100 * near / count) for near in (rank - 1, rank))
    assert low * (1 - digits) - 1000 <= expected_ns <= high * (1 + digits) + 1000


@pytest.fixture(scope="module")
def two_runs(tmp_path_factory):
    """The second has larger bursts, and so other latencies. It misses a service level."""
    runs = [tmp_path_factory.mktemp("run") for _ in range(2)]
    common = ["--brokers", "1", "--heartbeat", "1s", "--duration", "3s"]
    levels = ["--slo", "renew.p50<1us", "--slo", "renew.p50<60s"]
    started = [start(runs[0], *common, "--seats", "100"), start(runs[1], *common, "--seats", "400", *levels)]
    for process, status in zip(started, [0, 3], strict=True):
        _, log = process.communicate(timeout=120)
        assert process.returncode == status, log
    return runs


def test_log_has_the_counts_and_percentiles_of_the_report(two_runs):
    for run in two_runs:
        tags = read_logs(run)
        ran = {name: op["latency"]["corrected"] for name, op in report_of(run)["ops"].items() if op["scheduled"]}
        assert set(tags) == set(ran) and ran["renew"]["p99_ns"]
        for name, latency in ran.items():
            assert tags[name].get_total_count() == latency["count"]
            assert tags[name].get_max_value() == pytest.approx(latency["max_ns"], rel=0.002)
            for percentile, field in PERCENTILES.items():
                if latency[field]:
                    assert_percentile(tags[name], percentile, latency[field], digits=0.002)


def test_merged_logs_have_the_percentiles_of_both_reports_together(two_runs):
    micros = []
    for run in two_runs:
        for block in report_of(run)["ops"]["renew"]["blocks"]:
            for bucket in f"{block['ok_us']} {block['refused_us']}".split():
                top, count = bucket.split(":")
                micros += [int(top)] * int(count)
    micros.sort()
    merged = read_logs(*two_runs)["renew"]
    assert merged.get_total_count() == len(micros) == 1500
    for percentile in PERCENTILES:
        # A bucket of the report is up to 0.8 % wide.
        assert_percentile(merged, percentile, micros[math.ceil(len(micros) * percentile / 100) - 1] * 1000, digits=0.01)


def test_operation_that_never_ran_has_a_file_with_only_a_comment(two_runs):
    assert report_of(two_runs[0])["ops"]["renew_retry"]["scheduled"] == 0
    assert (two_runs[0] / "renew_retry.hgrm").read_text() == "# renew_retry: no operation was measured\n"


def test_junit_reader_gets_each_service_level_and_its_escaped_message(two_runs):
    assert JUnitXml.fromfile(str(two_runs[0] / "junit.xml")).failures == 0
    [suite] = JUnitXml.fromfile(str(two_runs[1] / "junit.xml"))
    cases = {case.name: case for case in suite}
    assert (suite.tests, suite.failures) == (len(cases), 2)
    assert {name for name, case in cases.items() if not case.is_passed} == {"exit status", "renew.p50<1us"}
    assert {"renew.p50<60s", "double_holders"} < set(cases)
    [failure] = cases["renew.p50<1us"].result
    assert isinstance(failure, Failure)
    assert failure.message.startswith("slo renew.p50<1us: ") and failure.message.endswith(": MISSED")


def test_outage_is_counted_in_the_summary_and_in_every_file(broker, tmp_path):
    run = tmp_path / "run"
    url = f"nats://127.0.0.1:{broker.port}"
    arguments = ["--seats", "60", "--heartbeat", "3s", "--duration", "15s", "--slo", "renew.p50<60s", "--url", url]
    with start(run, *arguments) as process:
        next(line for line in process.stderr if " quiet " in line)
        broker.send_signal(signal.SIGSTOP)
        # This is the length of the outage.
        time.sleep(9)
        broker.send_signal(signal.SIGCONT)
        summary, _ = process.communicate(timeout=120)
    renew = report_of(run)["ops"]["renew"]
    missing = renew["scheduled"] - renew["ok"] - renew["refused"]
    words = f"{missing} of {renew['scheduled']} got no answer"
    assert missing > 0
    assert "operations got no answer" in summary.splitlines()[0] and f": kept; {words}" in summary
    for name in ["renew.hgrm", "renew.service.hgrm", "latency.hlog", "junit.xml"]:
        assert words in (run / name).read_text(), name

    tags = read_logs(run)
    assert tags["renew.unanswered"].get_total_count() == missing
    tags["renew"].add(tags["renew.unanswered"])
    assert tags["renew"].get_value_at_percentile(99) >= 60e9

    # The outage ends before the last seconds.
    last = report_of(run)["phases"][-1]["start_ns"] // 10**9 - 2
    early, late = read_logs(run, range_end_time_sec=last - 1), read_logs(run, range_start_time_sec=last)
    answers = [period["renew"].get_total_count() for period in (early, late)]
    assert sum(answers) == renew["ok"] + renew["refused"] and answers[1] > 0
    assert early["renew.unanswered"].get_total_count() > late["renew.unanswered"].get_total_count()
