"""An MCP server that notes each call in a file. A call with `"hang": true` gets no answer while the file `hang` exists."""

import json
import os
import sys

folder = sys.argv[1]
tools = [
    {"name": "send", "inputSchema": {"type": "object"}},
    {"name": "look", "inputSchema": {"type": "object"}, "annotations": {"readOnlyHint": True}},
]
for line in sys.stdin:
    message = json.loads(line)
    method, params = message.get("method"), message.get("params", {})
    if "id" not in message:
        continue
    if method == "initialize":
        info = {"name": "test", "version": "1"}
        reply = {"result": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": info}}
    elif method == "tools/list":
        reply = {"result": {"tools": tools}}
    elif method == "tools/call":
        hangs = params["arguments"].get("hang") and os.path.exists(os.path.join(folder, "hang"))
        with open(os.path.join(folder, "calls"), "a") as calls:
            calls.write(json.dumps(params) + "\n")
        if hangs:
            continue
        reply = {"result": {"content": [{"type": "text", "text": "sent" + "!" * params["arguments"].get("pad", 0)}]}}
    else:
        reply = {"error": {"code": -32601, "message": "Method not found"}}
    print(json.dumps({"jsonrpc": "2.0", "id": message["id"], **reply}), flush=True)
