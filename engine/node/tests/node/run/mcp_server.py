"""An MCP server that locks a file while it lives, and notes its starts and its end in another one."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import time

folder = sys.argv[1]
os.makedirs(folder, exist_ok=True)
notes = open(os.path.join(folder, "notes"), "a", buffering=1)
lock = open(os.path.join(folder, "lock"), "w")
try:
    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    notes.write("locked out\n")
    sys.exit(3)
key = os.environ.get("KEY", "no key")
notes.write(f"began with {key}\n")
print(f"the key is {key}", file=sys.stderr, flush=True)
if "--stubborn" in sys.argv:
    signal.signal(signal.SIGTERM, lambda *_: notes.write("asked to end\n"))
child = subprocess.Popen(["sleep", "1000"]) if "--child" in sys.argv else None
tools = ["count", "end"] if "--tools" in sys.argv else []
for line in sys.stdin:
    message = json.loads(line)
    method, params = message.get("method"), message.get("params", {})
    if method == "initialize":
        result = {
            "protocolVersion": params["protocolVersion"],
            "capabilities": {"tools": {}} if tools else {},
            "serverInfo": {"name": "test", "version": "1"},
        }
    elif method == "tools/list":
        result = {"tools": [{"name": name, "inputSchema": {"type": "object"}} for name in tools]}
    elif method == "tools/call" and params["name"] == "end":
        break
    elif method == "tools/call":
        result = {"content": [{"type": "text", "text": "7 " + params["arguments"]["of"]}]}
    else:
        continue
    print(json.dumps({"jsonrpc": "2.0", "id": message["id"], "result": result}), flush=True)
while "--stubborn" in sys.argv:
    time.sleep(1)
# The next server has to wait for this one.
time.sleep(0.3)
notes.write("ended\n")
