"""Real `crewlet` processes and their provider, from `loadgen testbed`."""

import json
import os
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import requests

CREWLET = os.environ["CREWLET"]
TOKEN = "the-token-of-an-operator"
# Its scope admits nothing but messages.
SENDER = "the-token-of-a-sender"
# How long a condition may take on a busy machine, in seconds.
SOON = 120


@contextmanager
def fleet(home, members=1):
    """Gives the nodes once they have joined. A single one has its store in memory."""
    tokens = [{"id": "operator", "token": TOKEN}, {"id": "sender", "token": SENDER, "scopes": ["send"]}]
    settings = {
        "stream": {"type": "memory", "store_dir": None} if members == 1 else {},
        "secrets": {"keys": [{"id": "k1", "material": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]},
        "api": {"auth": {"tokens": tokens}},
    }
    flags = [f"--members={members}", f"--crewlet={CREWLET}", f"--settings={json.dumps(settings)}"]
    command = [os.environ["LOADGEN"], "testbed", home, *flags]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as testbed:
        started = json.loads(testbed.stdout.readline())["ok"]
        nodes = [Node(testbed, started["provider"], node) for node in started["nodes"]]
        nodes[0].until("/query/fleet", lambda listed: len(listed["nodes"]) == members)
        yield nodes


class Node:
    def __init__(self, testbed, provider, node):
        self.testbed, self.provider = testbed, provider
        self.name, self.url, self.home = node["id"], node["url"], Path(node["home"])
        self.http = requests.Session()
        self.http.trust_env = False
        self.env = os.environ | {"CREWLET_API": self.url, "CREWLET_API_TOKEN": TOKEN, "NO_PROXY": "127.0.0.1"}

    def act(self, action):
        print(json.dumps({action: self.name}), file=self.testbed.stdin, flush=True)
        return json.loads(self.testbed.stdout.readline())["ok"]

    def get(self, path):
        return self.http.get(self.url + path, headers={"Authorization": f"Bearer {TOKEN}"}, timeout=SOON)

    def until(self, path, holds):
        """Repeats a request until its reply has status 200 and meets the condition."""
        by, last = time.monotonic() + SOON, None
        while time.monotonic() < by:
            try:
                response = self.get(path)
                last = response.text
                if response.status_code == 200 and holds(response.json()):
                    return response.json()
            except requests.ConnectionError as error:
                last = error
            time.sleep(0.05)
        raise AssertionError(f"{path}: {last}\n{(self.home / 'log').read_text()}")
