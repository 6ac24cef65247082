"""Sends requests through schemathesis, which compares each reply with the description."""

from collections import Counter, defaultdict

import hypothesis
import schemathesis
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi import checks

from nodes import SOON, TOKEN

CONFORMANCE = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]

# The generated requests for each operation, once valid ones and once invalid ones.
EXAMPLES = 12


def close(schema):
    """Removes the room for other releases, so that an undeclared field, value or form is a failure."""
    for part in schema.values() if isinstance(schema, dict) else schema if isinstance(schema, list) else []:
        close(part)
    if isinstance(schema, dict):
        if "properties" in schema:
            schema.setdefault("additionalProperties", False)
        if "x-extensible-enum" in schema:
            schema["enum"] = schema.pop("x-extensible-enum")
        if "anyOf" in schema:
            schema["anyOf"] = [form for form in schema["anyOf"] if form.get("additionalProperties") is not True]


class Checked:
    """The operations of a description, by their ids, and the statuses that each has given."""

    def __init__(self, description):
        close(description["components"]["schemas"])
        self.description = description
        schema = schemathesis.openapi.from_dict(description)
        schema.config.generation.update(with_security_parameters=False)
        self.operations = {
            operation["operationId"]: schema[path][method]
            for path, methods in description["paths"].items()
            for method, operation in methods.items()
        }
        self.statuses = defaultdict(Counter)

    def send(self, node, case, token=TOKEN, may_be_unavailable=False):
        """The checked reply. Of a stream that opens, it has only the status and the headers."""
        name = case.operation.definition.raw["operationId"]
        request = case.as_transport_kwargs(base_url=node.url, headers={"Authorization": f"Bearer {token}"})
        response = node.http.request(**request, timeout=SOON, allow_redirects=False, stream=True)
        self.statuses[name][response.status_code] += 1
        if name == "stream_events" and response.status_code == 200:
            assert response.headers["Content-Type"] == "text/event-stream"
            return response
        is_excused = may_be_unavailable and response.status_code == 503
        case.validate_response(response, checks=CONFORMANCE + ([] if is_excused else [not_a_server_error]))
        return response

    def call(self, node, name, status, /, *, token=TOKEN, body=None, query=None, headers=None, **path):
        """Sends a request that a test wrote, whose reply must have this status."""
        kind = "application/octet-stream" if isinstance(body, bytes) else "application/json"
        given = {} if body is None else {"body": body, "media_type": kind}
        case = self.operations[name].Case(path_parameters=path, query=query, headers=headers, **given)
        response = self.send(node, case, token, may_be_unavailable=status == 503)
        assert response.status_code == status, f"{name}: {response.text}"
        return response

    def generate(self, name, modes=tuple(schemathesis.GenerationMode), examples=EXAMPLES):
        """Requests for an operation. Each run has the same ones."""
        cases = []
        for mode in modes:

            @hypothesis.seed(1)
            @hypothesis.settings(
                max_examples=examples,
                database=None,
                deadline=None,
                phases=[hypothesis.Phase.generate],
                suppress_health_check=list(hypothesis.HealthCheck),
            )
            @hypothesis.given(self.operations[name].as_strategy(generation_mode=mode))
            def collect(case):
                cases.append(case)

            try:
                collect()
            except hypothesis.errors.Unsatisfiable:
                # An operation without input has no invalid request.
                assert mode == schemathesis.GenerationMode.NEGATIVE, name
        return cases
