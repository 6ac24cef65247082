"""One request to a node, for election.py and shards.py."""

import json, os, time
from http.client import HTTPException
from typing import Any, TypedDict
from urllib import error, request


class Lease(TypedDict):
    name: str
    token: int
    secret: str
    waited_ms: int
    valid_ms: int


def call(path: str, body: object = None) -> tuple[int, Any]:
    """Returns 200 for yes, 409 for no, or 503 for unknown, and the reply."""
    headers = {"Authorization": f"Bearer {os.environ['CREWLET_API_TOKEN']}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    try:
        with request.urlopen(request.Request(os.environ["CREWLET_API"] + path, data, headers), timeout=30) as reply:
            return 200, json.load(reply)
    except error.HTTPError as refusal:
        if refusal.code == 409:
            return 409, None
        if refusal.code < 500 and refusal.code != 408:
            raise
    except (OSError, HTTPException):
        pass
    time.sleep(1)
    return 503, None


def good_until(sent: float, lease: Lease) -> float:
    return sent + (lease["waited_ms"] + lease["valid_ms"]) / 1000
