"""A validator and a generator of clients accept `/openapi.json`, and the generated client works."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from openapi_spec_validator import OpenAPIV31SpecValidator

from nodes import CREWLET, SOON, fleet

MANUAL = (Path(__file__).parents[2] / "docs/coordination/api.md").read_text().split("## Generate a client")[1]


def example(language):
    return re.search(f"```{language}\n(.*?)```", MANUAL, re.DOTALL)[1]


def run(node, *command, status=0):
    """Runs a command in the node's directory, with this environment's tools on `PATH`."""
    env = node.env | {"PATH": f"{Path(sys.executable).parent}:{node.env['PATH']}"}
    done = subprocess.run(command, cwd=node.home, env=env, capture_output=True, text=True, timeout=SOON * 3)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with fleet(tmp_path_factory.mktemp("generators")) as [node]:
        yield node


@pytest.fixture(scope="module")
def generated(node):
    """What the manual's command prints."""
    return run(node, "sh", "-ec", example("sh"))


def test_description_is_valid(node):
    description = node.get("/openapi.json").json()
    assert [error.message for error in OpenAPIV31SpecValidator(description).iter_errors()] == []
    del description["paths"]["/health"]["get"]["responses"]["200"]["description"]
    assert not OpenAPIV31SpecValidator(description).is_valid()


def test_generator_warns_of_nothing_and_omits_no_operation(node, generated):
    assert "warning" not in generated.lower(), generated
    paths = node.get("/openapi.json").json()["paths"]
    described = {f"{one['tags'][0]}/{one['operationId']}" for methods in paths.values() for one in methods.values()}
    files = (node.home / "crewlet_client/api").glob("*/[a-z]*.py")
    assert {f"{file.parent.name}/{file.stem}" for file in files} == described
    run(
        node, sys.executable, "-c", "; ".join(f"import crewlet_client.api.{one.replace('/', '.')}" for one in described)
    )


def test_client_applies_a_company_and_reads_an_answer(node, generated):
    base_url = node.provider
    company = {
        "name": "Acme",
        "x-owner": {"team": "support"},
        "providers": {"p": {"base_url": base_url, "model": "large", "body": {"temperature": 0}}},
        "roles": {"ada": {"budget": {"day": 1_000_000}}},
    }
    (node.home / "company.json").write_text(json.dumps(company))
    assert run(node, sys.executable, "-c", example("python")) == "Noted: ping\n"

    # The first company would still answer, so the example must notice that these two fail.
    unset = {"providers": {"p": {"base_url": base_url, "model": "${NOT_SET}"}}}
    for change, says in [({"rolls": {}}, "invalid_company: rolls"), (unset, "the rollout is refused_by_all")]:
        (node.home / "company.json").write_text(json.dumps(company | change))
        assert run(node, sys.executable, "-c", example("python"), status=1).startswith(says)
    (node.home / "company.json").write_text(json.dumps(company))
    assert run(node, sys.executable, "-c", example("python")) == "Noted: ping\n"

    sys.path.insert(0, str(node.home))
    from crewlet_client import AuthenticatedClient, models
    from crewlet_client.api.backup import record_backup
    from crewlet_client.api.config import apply_company, get_company
    from crewlet_client.api.fleet import get_fleet, list_budgets
    from crewlet_client.api.secrets import list_secrets, set_secret
    from crewlet_client.types import File

    client = AuthenticatedClient(node.url, node.env["CREWLET_API_TOKEN"], httpx_args={"trust_env": False})
    assert get_company.sync(client=client).to_dict() == node.get("/config").json()
    assert get_company.sync(client=client).providers["p"].body["temperature"] == 0
    assert [held.name for held in get_fleet.sync(client=client).seats] == ["ada"]
    assert [budget.seat for budget in list_budgets.sync(client=client)] == [None, "ada"]

    # The client keeps a misspelled key, so the node can name it.
    refusal = apply_company.sync(client=client, body=models.Company.from_dict(company | {"rolls": {}}), dry_run=True)
    assert (refusal.error, refusal.problems[0].path) == ("invalid_company", "rolls")

    assert set_secret.sync_detailed("KEY", client=client, body=File(b"a secret value")).status_code == 204
    assert list_secrets.sync(client=client, reveal=True).secrets[0].value == "a secret value"

    # Its checksum covers times in nanoseconds, which Python's `datetime` would cut.
    run(node, CREWLET, "backup", "backup")
    manifest = json.loads((node.home / "backup/manifest.json").read_text())
    assert models.BackupManifest.from_dict(manifest).to_dict() == manifest
    assert record_backup.sync_detailed(client=client, body=models.BackupManifest.from_dict(manifest)).status_code == 204

    later = node.get("/health").json() | {"posture": "of_a_later_release", "new": 1}
    health = models.Health.from_dict(later)
    assert (health.posture, health["new"]) == ("of_a_later_release", 1)
