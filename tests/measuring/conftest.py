"""A broker on loopback that a test can stop for a while, or put at a distance."""

import contextlib
import json
import queue
import socket
import subprocess
import threading
import time

import pytest


class Relay:
    """Passes connections to a port, and delays each reply by `delay` seconds."""

    def __init__(self, port):
        self.delay = 0.0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"nats://127.0.0.1:{self.listener.getsockname()[1]}"
        start(self.accept, port)

    def accept(self, port):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                server = socket.create_connection(("127.0.0.1", port))
                for source, target, is_delayed in [(client, server, False), (server, client, True)]:
                    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    chunks = queue.Queue()
                    start(self.receive, source, chunks, is_delayed)
                    start(self.send, target, chunks)

    def receive(self, source, chunks, is_delayed):
        with contextlib.suppress(OSError):
            while chunk := source.recv(1 << 16):
                chunks.put((time.monotonic() + self.delay * is_delayed, chunk))
        chunks.put(None)

    def send(self, target, chunks):
        with contextlib.suppress(OSError), target:
            for due, chunk in iter(chunks.get, None):
                time.sleep(max(0, due - time.monotonic()))
                target.sendall(chunk)


def start(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


@pytest.fixture
def broker(tmp_path):
    """The process of a broker, with its `port`."""
    home = tmp_path / "broker"
    home.mkdir()
    command = ["nats-server", "-js", "-a", "127.0.0.1", "-p", "-1", "-sd", home, "--ports_file_dir", home]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + 60
            while not (ports := [file for file in home.glob("*.ports") if file.stat().st_size]):
                assert time.monotonic() < deadline and process.poll() is None, "the broker does not start"
                time.sleep(0.05)
            process.port = int(json.loads(ports[0].read_text())["nats"][0].rsplit(":", 1)[1])
            yield process
        finally:
            process.kill()


@pytest.fixture
def relay(broker):
    relay = Relay(broker.port)
    with relay.listener:
        yield relay
