#!/usr/bin/env python3
"""Prints every stream of the NATS server on 127.0.0.1:PORT, as lines of JSON.

A stream's line has its configuration and its last sequence. One line for each of its messages follows.
It speaks the NATS protocol itself, so that a sample depends on no reader of this project.
"""

import base64
import json
import socket
import sys

NO_MESSAGE = 10037

link = socket.create_connection(("127.0.0.1", int(sys.argv[1])), timeout=30).makefile("rwb")
link.write(b'CONNECT {"verbose":false}\r\nSUB reply 1\r\n')


def request(subject, body):
    body = json.dumps(body)
    link.write(f"PUB $JS.API.{subject} reply {len(body)}\r\n{body}\r\n".encode())
    link.flush()
    for line in link:
        if line.startswith(b"MSG"):
            return json.loads(link.read(int(line.split()[-1]) + 2))
    sys.exit("the server closed the connection")


def show(line):
    print(json.dumps(line, separators=(",", ":")))


for name in sorted(request("STREAM.NAMES", {})["streams"]):
    info = request(f"STREAM.INFO.{name}", {})
    show({"config": info["config"], "last_seq": info["state"]["last_seq"]})
    for seq in range(1, info["state"]["last_seq"] + 1):
        reply = request(f"STREAM.MSG.GET.{name}", {"seq": seq})
        if reply.get("error", {}).get("err_code") == NO_MESSAGE:
            continue
        message = reply["message"]
        headers = base64.b64decode(message.get("hdrs", "")).decode().split("\r\n")[1:]
        line = {"seq": seq, "subject": message["subject"], "headers": dict(h.split(": ", 1) for h in headers if h)}
        payload = base64.b64decode(message.get("data", ""))
        try:
            line["text"] = payload.decode()
        except UnicodeDecodeError:
            line["base64"] = message["data"]
        show(line)
