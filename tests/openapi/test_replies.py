"""No reply of a real node is a server error, or outside `/openapi.json`.

The tests run in their order, and the last one demands a success of every operation. No generated company becomes
active, because a company starts programs and names addresses.
"""

import json
import subprocess
import time

import jsonschema
import pytest
from schemathesis.core.failures import FailureGroup

from checked import Checked
from nodes import CREWLET, SENDER, SOON, fleet

SUMMARY = {"X-Summary": "a test"}
VIEWS = ["health", "fleet", "budgets", "rollout", "changes", "dead_letters", "seat", "seat_log"]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    return tmp_path_factory.mktemp("replies")


@pytest.fixture(scope="module")
def node(home):
    with fleet(home) as [node]:
        yield node


@pytest.fixture(scope="module")
def api(node):
    return Checked(node.get("/openapi.json").json())


def converge(node):
    rollout = node.until("/config/rollout/active", lambda rollout: rollout["progress"] == "converged")
    node.until("/health", lambda health: health["applied_epoch"] == rollout["epoch"])


@pytest.fixture(scope="module")
def company(node, api):
    """The active company, on a node that has revisions, answers, events, a pause and dead letters."""
    base_url = node.provider
    company = {
        "name": "Acme",
        "budget": {"day": 1_000_000, "reserve": True},
        "providers": {"p": {"base_url": base_url, "model": "large", "api_keys": ["a-key"], "body": {"max_tokens": 9}}},
        "public_url": "https://a.example",
        # The provider is no sender, so the registration has a finding.
        "integrations": {
            "shop": {"seat": "ada", "signing_secret": "a-signing-secret", "register": {"url": f"{base_url}/hooks"}}
        },
        "roles": {"ada": {"budget": {"week": 900_000}}, "bob": {}, "far": {"placement": {"labels": {"zone": "b"}}}},
    }
    for name in ["First", "Second", "Acme"]:
        api.call(node, "apply_company", 201, body=company | {"name": name}, headers=SUMMARY)
    converge(node)
    api.call(node, "set_secret", 204, name="KEY", body=b"a secret value")
    api.call(node, "pause_seat", 200, handle="bob", body={"why": "a test"})
    api.call(node, "send_message", 202, handle="bob", body={"text": "Later", "id": "waits"})
    for name, text in [("m1", "Hello"), ("dead1", "oversized"), ("dead2", "oversized")]:
        api.call(node, "send_message", 202, handle="ada", body={"text": text, "id": name})
        node.until(f"/seats/ada/messages/{name}?wait=5", lambda message: message["outcome"])
    assert len(node.get("/dead-letters").json()["dead_letters"]) == 2
    return company


def confine(name, case):
    """Keeps a generated request from activating its document, and from stopping the node."""
    if name in ["apply_company", "patch_company"]:
        case.query = (case.query if isinstance(case.query, dict) else {}) | {"dry_run": "true"}
    # Generated requests meet each other's leases, and would wait for them.
    can_wait = name in ("acquire_lease", "get_lease", "list_leases")
    if can_wait and isinstance(case.query, dict) and case.query.get("wait"):
        case.query = case.query | {"wait": "10ms"}
    if name == "drain_node":
        case.path_parameters = {"node": f"not-{case.path_parameters['node']}"}
    return case


def test_check_notices_a_reply_outside_the_description(node):
    for spoil in [
        lambda description: description["components"]["schemas"]["Health"].update(properties={}, required=[]),
        lambda description: description["components"]["schemas"]["Posture"]["x-extensible-enum"].remove("serve"),
        lambda description: description["paths"]["/health"]["get"]["responses"].pop("200"),
    ]:
        description = node.get("/openapi.json").json()
        spoil(description)
        with pytest.raises(FailureGroup):
            Checked(description).call(node, "get_health", 200)


def test_written_requests(node, api, company):
    def call(name, status, /, **request):
        return api.call(node, name, status, **request)

    changed = company | {"budget": {"day": 5}, "mcp_servers": {"m": {"command": "false"}}}
    changed["roles"] = {"ada": {"placement": {"node": "n2"}, "title": "Ada"}, "new": {}}
    call("plan_company", 200, body=changed)
    call("apply_company", 200, body=changed, query={"dry_run": "true"})
    call("apply_company", 409, body=company, headers=SUMMARY | {"If-Match": '"another"'})
    call("apply_company", 412, body=company, headers=SUMMARY | {"If-None-Match": "*"})
    unset = {"providers": {"p": {"model": "${NOT_SET}"}}}
    call("patch_company", 409, body=unset, query={"rehearse": "true"}, headers=SUMMARY)
    call("patch_company", 201, body={"name": "On trial"}, query={"confirm_within": 600}, headers=SUMMARY)
    call("get_active_rollout", 200)
    call("confirm_revision", 200)
    active = call("undo_revision", 201).json()
    call("get_rollout", 200, query={"revision": active["revision_id"], "epoch": active["epoch"]})
    call("revert_to_revision", 201, id=call("list_revisions", 200).json()["revisions"][-1]["id"])
    active = call("reload_company", 201).json()
    call("activate_revision", 201, id=active["revision_id"])
    exported = call("export_company", 200, query={"reveal": "true"}).json()
    call("apply_company", 204, body=exported, query={"if_changed": "true"}, headers=SUMMARY)
    converge(node)

    call("get_message", 200, handle="bob", id="waits")
    call("get_seat_log", 200, handle="bob", query={"limit": 1000})
    call("send_message", 202, handle="ada", body={"id": "keyed", "text": "Hello", "conversation": "c1"})
    assert call("get_message", 200, handle="ada", id="keyed", query={"wait": 20, "final": "true"}).json()["final_id"]
    call("list_conversations", 200, handle="ada", query={"limit": 1000})
    call("get_conversation", 200, handle="ada", key="c1")
    call("erase_conversation", 200, key="c1")
    call("get_conversation", 404, handle="ada", key="c1")
    call("list_dead_letters", 200, query={"limit": 1})
    call("list_scheduled_runs", 200, query={"limit": 1000, "before": "1h"})
    call("list_scheduled_runs", 404, query={"node": "absent"})
    call("replay_dead_letter", 202, handle="ada", id="dead2")
    call("post_webhook", 202, integration="shop", body=b"{}", headers={"X-Signature": "00"})
    call("disconnect_integration", 202, integration="shop")
    call("list_integrations", 200)
    call("connect_integration", 202, integration="shop")
    call("pause_seat", 200, handle="far", body={"why": "a test", "stop_turn": True})
    call("resume_seat", 204, handle="far")
    call("drop_deliveries", 200, handle="ada", body={"ids": ["absent"]})
    call("set_secret", 204, name="OTHER", body=b"another value")
    call("list_secrets", 200, query={"reveal": "true"})
    call("delete_secret", 204, name="OTHER")
    call("get_backup_page", 200, part="secrets")
    call("get_backup_keys", 200, body=["k1"])
    call("drain_node", 409, node=node.name)
    call("get_dashboard", 304, headers={"If-None-Match": call("get_dashboard", 200).headers["ETag"]})
    for event in call("list_events", 200).json()["events"]:
        call("get_event", 200, id=event["id"])


def test_operated_leases(node, api, company):
    lease = api.call(node, "acquire_lease", 200, name="operated", body={"value": "port 80"}).json()
    tenure = {"token": lease["token"]}
    api.call(node, "end_lease", 400, name="operated", body=tenure)
    for status in [200, 409]:
        assert api.call(node, "renew_leases", 200, body={"leases": [lease]}).json()["leases"][0]["status"] == status
        api.call(node, "bar_lease", status, name="operated", body=tenure)
        api.call(node, "list_leases", 200)
        api.call(node, "end_lease", status, name="operated", body=tenure | {"force": True})


def test_leases_and_charges(node, api, company):
    lease = api.call(node, "acquire_lease", 200, name="report", body={}).json()
    api.call(node, "acquire_lease", 409, name="report", body={"holder": "other"})
    assert api.call(node, "get_lease", 200, name="report").json()["lease"]["token"] == lease["token"]
    assert api.call(node, "get_lease", 200, name="never-held").json()["lease"] is None
    api.call(node, "acquire_lease", 400, name="seat:ada", body={})
    api.call(node, "list_leases", 200)
    for status in [200, 409]:
        api.call(node, "renew_lease", status, name="report", body=lease)
        api.call(node, "release_lease", status, name="report", body=lease)
    api.call(node, "charge_budget", 200, body={"tokens": 5, "seat": "ada", "id": "c1"})
    api.call(node, "charge_budget", 422, body={"tokens": 6, "id": "c1"})
    api.call(node, "charge_budget", 409, body={"tokens": 900_000, "seat": "ada"})
    api.call(node, "reserve_budget", 200, body={"tokens": 5, "id": "r1"})
    api.call(node, "reserve_budget", 409, body={"tokens": 5, "seat": "ada", "id": "r2"})
    api.call(node, "get_spent", 200)
    api.call(node, "settle_budget", 200, body={"tokens": 3, "id": "r1"})
    api.call(node, "settle_budget", 404, body={"tokens": 3, "id": "r2"})
    api.call(node, "get_spent", 200, query={"seat": "ada"})


def test_stream_messages(node, api, company):
    stream = api.description["paths"]["/events/stream"]["get"]["responses"]["200"]["content"]["text/event-stream"]
    validator = jsonschema.Draft202012Validator(
        stream["x-oai-itemSchema"] | {"components": api.description["components"]}
    )
    missing, by = {"cursor", "event", *VIEWS}, time.monotonic() + SOON
    with api.call(node, "stream_events", 200, query={"views": ",".join(VIEWS), "seat": "bob"}) as response:
        for line in response.iter_lines(chunk_size=None, decode_unicode=True):
            field, _, text = line.partition(": ")
            if field == "event":
                event = text
            elif field == "data":
                data = json.loads(text)
                validator.validate({"event": event, "data": data})
                if event == "cursor" and event in missing:
                    api.call(node, "list_secrets", 200, query={"reveal": "true"})
                missing.discard(data["name"] if "value" in data else event)
            if not missing or time.monotonic() > by:
                break
    assert not missing


def test_generated_requests(node, api, company, subtests):
    revision = node.get("/config/revisions").json()["revisions"][1]["id"]
    event = node.get("/query/events").json()["events"][0]["id"]
    existing = {"handle": "ada", "node": node.name, "name": "KEY", "part": "secrets", "integration": "shop"}
    ids = {"/config": revision, "/events": event, "/seats": "m1", "/dead-letters": "dead1", "/keys": "k1"}
    for name, operation in api.operations.items():
        with subtests.test(name):
            known = existing | {"id": ids.get("/" + operation.path.split("/")[1])}
            # The node cannot tell an invented cursor from a replica that lacks records, so the answer is unknown.
            cases, unknown = api.generate(name), name == "get_backup_page"
            for case in cases:
                api.send(node, confine(name, case), may_be_unavailable=unknown).close()
            # A random path finds nothing, and a random condition fails. So the requests go again without both.
            for case in (case for case in cases if case.path_parameters or case.headers):
                case.headers = {} if name != "post_webhook" else {"X-Signature": "00"}
                case.path_parameters = {key: known.get(key, value) for key, value in case.path_parameters.items()}
                api.send(node, confine(name, case), may_be_unavailable=unknown).close()
            assert api.send(node, confine(name, cases[0]), token="wrong").status_code == 401
            api.send(node, confine(name, cases[0]), token=SENDER).close()
        converge(node)
    active = node.get("/config").json()
    assert "mcp_servers" not in active
    assert [one["base_url"] for one in active["providers"].values()] == [company["providers"]["p"]["base_url"]]


def test_node_without_a_company_and_its_restore(home, node, api, company):
    backup = home / "backup"
    subprocess.run([CREWLET, "backup", backup], env=node.env, check=True, timeout=SOON, capture_output=True)
    manifest = json.loads((backup / "manifest.json").read_text())
    api.call(node, "record_backup", 204, body=manifest)
    api.call(node, "begin_restore", 409, run=7, body=manifest)
    with fleet(home / "empty") as [empty]:
        for name, operation in api.operations.items():
            if operation.method.upper() == "GET":
                for case in api.generate(name, examples=1):
                    api.send(empty, case, may_be_unavailable=True).close()
        api.call(empty, "begin_restore", 204, run=7, body=manifest)
        for part in (part["name"] for part in manifest["parts"] if part["records"]):
            records = (backup / f"{part}.records").read_bytes()
            api.call(empty, "restore_records", 204, run=7, part=part, offset=0, body=records)
        api.call(empty, "finish_restore", 200, run=7)


def test_cluster_also_without_a_quorum(home, api):
    with fleet(home / "cluster", 3) as [first, second, last]:
        first.until("/query/fleet?margin=true", lambda fleet: fleet["margin"]["may_fail"] == 1)
        api.call(first, "get_fleet", 200, query={"margin": "true"})
        api.call(first, "check_stop", 200, node=last.name)
        api.call(first, "retire_member", 409, member=last.name)
        api.call(first, "retire_member", 200, member="gone")
        api.call(first, "get_store", 200)
        api.call(first, "set_retention", 400, body={"retention_seconds": 60})
        api.call(first, "set_retention", 200, body={"retention_seconds": 172800, "force": True})
        api.call(first, "move_leaders", 409, member="gone")
        api.call(first, "move_leaders", 200, member=first.name)
        api.call(first, "drain_node", 202, node=last.name, query={"force": "true"})
        assert last.act("wait") == 0

        second.act("kill")
        first.until("/health", lambda health: "no_quorum" in [fault["kind"] for fault in health["faults"]])
        assert api.call(first, "get_health", 200).json()["faults"]
        assert not api.call(first, "get_readiness", 503).json()["ready"]
        api.call(first, "acquire_lease", 503, name="report", body={})
        api.call(first, "set_secret", 503, name="KEY", body=b"a secret value")
        # A bucket that this broker led still answers for some seconds.
        by = time.monotonic() + SOON
        while first.get("/query/fleet").status_code == 200 and time.monotonic() < by:
            time.sleep(0.2)
        assert "no_quorum" in [problem["path"] for problem in api.call(first, "get_fleet", 503).json()["problems"]]


def test_every_operation_had_a_success(api):
    for name, statuses in api.statuses.items():
        print(name, dict(sorted(statuses.items())))
    without = {name for name in api.operations if not any(200 <= status < 300 for status in api.statuses[name])}
    # These need a seat that ended several processes, and records under a key that every node has lost.
    assert without == {"retry_seat", "forget_key"}
