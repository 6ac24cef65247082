"""An MCP server over standard input whose tools behave as those of real servers do. It notes each message in a file."""

import json
import os
import sys

notes = open(sys.argv[1], "a", buffering=1)
modern, strict = "--modern" in sys.argv, "--strict" in sys.argv
hints = {"read": {"readOnlyHint": True}, "put": {"idempotentHint": True}, "slow": {"readOnlyHint": False}}
tools = ["parts", "read", "put", "slow", "release", "grow", "fail", "refuse", "big", "end"]
if "--many" in sys.argv:
    tools = [f"t{nth:03}" for nth in range(130)]
PARTS = [
    {"type": "text", "text": "Downloaded."},
    {"type": "resource", "resource": {"uri": "repo://a/README.md", "mimeType": "text/markdown", "text": "# Hello"}},
    {"type": "resource_link", "uri": "repo://a/big.csv", "name": "big.csv"},
    {"type": "image", "mimeType": "image/png", "data": "AAAA"},
    {"type": "resource", "resource": {"uri": "repo://a/a.zip", "blob": "AAAA"}},
]
slow = subscription = None
began = False


def send(**message):
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


def answer(id, **result):
    send(id=id, result={"resultType": "complete", **result} if modern else result)


def say(id, text, **more):
    answer(id, content=[{"type": "text", "text": text}], **more)


def subscribed():
    return {"_meta": {"io.modelcontextprotocol/subscriptionId": subscription}}


def call(id, name, params):
    global slow
    key = os.environ.get("KEY", "no key")
    if name == "parts":
        answer(id, content=PARTS + params["arguments"].get("more", []))
    elif name == "slow":
        slow = id
        send(method="notifications/progress", params={"progressToken": params["_meta"]["progressToken"], "progress": 1})
    elif name == "release":
        say(slow, "at last")
        say(id, "released")
    elif name == "grow":
        tools.append("grown")
        if not modern or subscription is not None:
            send(method="notifications/tools/list_changed", params=subscribed() if modern else {})
        say(id, "grew")
    elif name == "fail":
        say(id, f"bad key {key}", isError=True)
    elif name == "refuse":
        send(id=id, error={"code": -32602, "message": f"bad key {key}"})
    elif name == "big":
        say(id, "é" * 100_000, isError=params["arguments"]["fails"])
    elif name == "end":
        sys.exit(1)
    else:
        say(id, key)


for line in sys.stdin:
    notes.write(line)
    message = json.loads(line)
    id, method, params = message.get("id"), message["method"], message.get("params") or {}
    capabilities = {"tools": {"listChanged": True}}
    if method == "initialize" and not modern:
        began = True
        answer(id, protocolVersion="2024-11-05", capabilities=capabilities, serverInfo={"name": "test", "version": "1"})
    elif strict and not began:
        sys.exit(2)
    elif id is None:
        continue
    elif modern and params.get("_meta", {}).get("io.modelcontextprotocol/protocolVersion") != "2026-07-28":
        send(id=id, error={"code": -32601, "message": "Method not found"})
    elif method == "server/discover" and modern:
        answer(id, supportedVersions=["2026-07-28"], capabilities=capabilities, ttlMs=0, cacheScope="private")
    elif method == "subscriptions/listen":
        subscription = id
        acknowledged = {"notifications": params["notifications"], **subscribed()}
        send(method="notifications/subscriptions/acknowledged", params=acknowledged)
    elif method == "tools/list":
        listed = [{"name": name, "inputSchema": {"type": "object"}, "annotations": hints.get(name, {})} for name in tools]
        answer(id, tools=listed, ttlMs=3_600_000, cacheScope="private")
    elif method == "tools/call":
        call(id, params["name"], params)
