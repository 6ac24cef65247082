"""Runs the shell steps of docs/deploy/github-workflow.yml in an empty repository, with directories as the cache.

With WORKFLOW_INSTALLS set, the first job installs loadgen from this checkout's last commit. Otherwise it is cached.
"""

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

CHECKOUT = Path(__file__).parents[2]
WORKFLOW = yaml.safe_load((CHECKOUT / "docs/deploy/github-workflow.yml").read_text())

# The workflow's own loads take too long. `test_own_loads_are_valid` parses them.
SMALL = "--seats 40 --nodes 2 --claimers 1 --heartbeat 1s --warmup 1s"
LOADS = {
    "LOAD": f"fleet {SMALL} --claims 1 --duration 9s --slo renew.all.p50<1s",
    "SOAK": f"soak {SMALL} --duration 2s",
}


@dataclass
class Job:
    failed_step: str | None
    summary: str
    log: str
    artifact: set[str]


class Repository:
    def __init__(self, home, nats_url):
        self.home = home
        self.cache = home / "cache"
        self.jobs = 0
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=CHECKOUT, text=True).strip()
        self.values = {
            "${{ vars.CREWLET_URL }}": CHECKOUT.as_uri(),
            "${{ vars.CREWLET_COMMIT }}": commit,
            "${{ secrets.NATS_URL }}": nats_url,
        }
        if not os.environ.get("WORKFLOW_INSTALLS"):
            (self.cache / "tools/bin").mkdir(parents=True)
            (self.cache / "tools/bin/loadgen").symlink_to(os.environ["LOADGEN"])

    def good_runs(self):
        return sorted(self.cache.glob("history/*"))

    def run(self, event, ref="refs/heads/main"):
        self.jobs += 1
        # As on a runner of one's own, the directory has the files of the last job.
        directory = self.home / "workspace"
        subprocess.run(["git", "init", "--quiet", directory], check=True)
        summary = self.home / f"summary-{self.jobs}"
        summary.touch()
        conditions = {
            "steps.tools.outputs.cache-hit != 'true'": not (self.cache / "tools").exists(),
            "github.event_name != 'schedule'": event != "schedule",
            "github.ref == 'refs/heads/main'": ref == "refs/heads/main",
        }
        job = Job(None, "", "", set())
        for step in WORKFLOW["jobs"]["loadgen"]["steps"]:
            parts = step["if"].split(" && ") if "if" in step else []
            if parts != ["always()"] and (job.failed_step or not all(conditions[part] for part in parts)):
                continue
            if "uses" in step:
                self.act(step, directory, job)
                continue
            given = {
                name: self.values.get(value, value) for name, value in (WORKFLOW["env"] | step.get("env", {})).items()
            }
            variables = os.environ | given | LOADS | {"GITHUB_EVENT_NAME": event, "GITHUB_STEP_SUMMARY": str(summary)}
            # GitHub starts `shell: bash` in this way.
            shell = ["bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", step["run"]]
            ended = subprocess.run(shell, cwd=directory, env=variables, capture_output=True, text=True, timeout=3600)
            job.log += ended.stdout + ended.stderr
            job.failed_step = step["name"] if ended.returncode else None
        job.summary = summary.read_text()
        return job

    def act(self, step, directory, job):
        own, cached = directory / step["with"]["path"], self.cache / step["with"]["path"]
        match step["uses"].split("@")[0]:
            case "actions/cache/restore":
                if cached.exists():
                    shutil.copytree(cached, own, symlinks=True)
            case "actions/cache/save":
                shutil.rmtree(cached, ignore_errors=True)
                shutil.copytree(own, cached, symlinks=True)
            case "actions/upload-artifact":
                job.artifact = {file.name for file in own.glob("*")}
            case other:
                pytest.fail(f"unknown action {other}")

    def run_undisturbed(self, event, is_disturbed):
        """The workflow gives no verdict on a busy machine, and says so. Only such a job is repeated."""
        for _ in range(5):
            job = self.run(event)
            if job.failed_step or not is_disturbed(job):
                return job
        pytest.fail(f"the machine stays busy:\n{job.summary}")


def test_first_run_is_kept_an_equal_one_passes_and_a_regression_fails(relay, tmp_path):
    repository = Repository(tmp_path, relay.url)
    relay.delay = 0.02
    first = repository.run_undisturbed("push", lambda _: not repository.good_runs())
    assert first.failed_step is None, first.log
    assert "    verdict: ok" in first.summary and "no earlier run" in first.summary
    assert {"report.html", "latency.hlog", "junit.xml"} < first.artifact

    equal = repository.run_undisturbed("push", lambda job: "::warning::" in job.log)
    assert equal.failed_step is None, equal.log
    assert "**Comparison: nothing is worse.**" in equal.summary and "trend.html" in equal.artifact
    good_runs = repository.good_runs()
    assert len(good_runs) >= 2

    relay.delay = 0.06
    worse = repository.run_undisturbed("push", lambda job: "::warning::" in job.log)
    assert worse.failed_step == "Compare with the last good run", worse.log
    assert "the later run is worse in " in worse.summary and "| renew | p50 |" in worse.summary
    assert "report.json" in worse.artifact and repository.good_runs() == good_runs

    # Two seconds are too short for a soak to pass.
    night = repository.run("schedule")
    assert night.failed_step == "Run the load, or the soak at night", night.log
    assert "### loadgen soak: exit status 3" in night.summary and "    growth: " in night.summary
    assert repository.good_runs() == good_runs


@pytest.mark.parametrize("load", ["LOAD", "SOAK"])
def test_own_loads_are_valid(load, tmp_path):
    """A file as the directory of the report ends a run after its arguments were checked."""
    (tmp_path / "file").touch()
    command = [os.environ["LOADGEN"], *WORKFLOW["env"][load].split(), "--out", tmp_path / "file"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert ended.stderr.startswith("loadgen: --out: cannot write"), ended.stderr
