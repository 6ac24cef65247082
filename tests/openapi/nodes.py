"""Real `crewlet` processes on loopback, and a stand-in for their provider."""

import json
import os
import random
import socket
import subprocess
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import requests

CREWLET = os.environ["CREWLET"]
TOKEN = "the-token-of-an-operator"
# Its scope admits nothing but messages.
SENDER = "the-token-of-a-sender"
# How long a condition may take on a busy machine, in seconds.
SOON = 120


def free_ports(count):
    """The system gives no port of this range to a connection, so they stay free until the nodes start."""

    def is_free(port):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) != 0

    return [port for port in random.SystemRandom().sample(range(10_000, 30_000), 50) if is_free(port)][:count]


class Provider(BaseHTTPRequestHandler):
    """Answers `pong`. It refuses a message with the word `oversized`, which then becomes a dead letter."""

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        answer = {"message": {"role": "assistant", "content": "pong"}, "finish_reason": "stop"}
        status, reply = 200, {"choices": [answer], "usage": {"prompt_tokens": 5, "completion_tokens": 2}}
        if "oversized" in json.dumps(request["messages"][-1]):
            status, reply = 413, {"error": {"message": "the request is too large"}}
        body = json.dumps(reply).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextmanager
def provider():
    """Serves the stand-in, and gives its `base_url`."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Provider) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()


class Node:
    """A running node, which ends with its `with` block. Without `cluster`, its store is in memory."""

    def __init__(self, home, name, port=None, cluster=None):
        self.name, self.home = name, home / name
        self.home.mkdir()
        port = port or free_ports(1)[0]
        self.url = f"http://127.0.0.1:{port}"
        tokens = [{"id": "operator", "token": TOKEN}, {"id": "sender", "token": SENDER, "scopes": ["send"]}]
        settings = {
            "node": {"id": name},
            "store": {"path": "node.db"},
            "stream": {"store_dir": "broker", "cluster": cluster} if cluster else {"type": "memory"},
            "secrets": {"keys": [{"id": "k1", "material": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]},
            "api": {"port": port, "auth": {"tokens": tokens}},
        }
        (self.home / "node.json").write_text(json.dumps(settings))
        self.http = requests.Session()
        self.http.trust_env = False
        self.env = os.environ | {"CREWLET_API": self.url, "CREWLET_API_TOKEN": TOKEN, "NO_PROXY": "127.0.0.1"}
        with open(self.home / "log", "w") as log:
            self.process = subprocess.Popen([CREWLET, "run", "node.json"], cwd=self.home, stdout=log, stderr=log)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        # Its broker ends with it.
        self.process.kill()
        self.process.wait()

    def get(self, path):
        return self.http.get(self.url + path, headers={"Authorization": f"Bearer {TOKEN}"}, timeout=SOON)

    def until(self, path, holds):
        """Repeats a request until its reply has status 200 and meets the condition."""
        by, last = time.monotonic() + SOON, None
        while time.monotonic() < by and self.process.poll() is None:
            try:
                response = self.get(path)
                last = response.text
                if response.status_code == 200 and holds(response.json()):
                    return response.json()
            except requests.ConnectionError as error:
                last = error
            time.sleep(0.05)
        raise AssertionError(f"{path}: {last}\n{(self.home / 'log').read_text()}")

    def started(self, nodes=1):
        self.until("/query/fleet", lambda fleet: len(fleet["nodes"]) == nodes)
        return self
