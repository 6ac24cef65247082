"""A provider and an MCP server whose answers have the sizes that a trial orders.

`http` prints its URL, and serves chat completions and MCP. `stdio [KIND SIZE]` is an MCP server with such a list of tools.
"""

import gzip
import itertools
import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def endless():
    """Far above every limit, and still bounded if the node reads on."""
    return itertools.repeat("x" * 65536, 1 << 16)


def rows(count):
    """An array of the JSON values that cost the most memory. Each row has two."""
    return "[" + ",".join(['{"n":0}'] * count) + "]"


def completion(messages, tools):
    """The body of a provider's reply. The last line of the user's last message is the order."""
    asked = max(at for at, message in enumerate(messages) if message["role"] == "user")
    try:
        order = dict(json.loads(messages[asked]["content"].rsplit("\n", 1)[-1]))
    except (TypeError, ValueError):
        order = {}
    since = messages[asked + 1 :]
    results = [message["content"] for message in since if message["role"] == "tool"]
    message, rest = {"content": "x" * order.get("text", 1)}, "0"
    if order.get("endless"):
        return itertools.chain(['{"choices":[{"message":{"content":"'], endless())
    if "values" in order:
        rest = rows(order["values"] // 2)
    elif "offered" in order:
        message = {"content": str(len(tools))}
    elif len(results) < order.get("calls", 0):
        count = min(order["calls"] - len(results), order.get("at_once", order["calls"]))
        arguments = json.dumps({**order.get("arguments", {}), "padding": "x" * order.get("padding", 0)})
        message = {"tool_calls": [{"function": {"name": order.get("tool", "none"), "arguments": arguments}}] * count}
    elif results:
        last = results[-1]
        message = {"content": json.dumps({"results": len(results), "bytes": len(last.encode()), "last": last[:200]})}
    return ['{"choices":[{"message":%s}],"usage":{"total_tokens":9},"rest":%s}' % (json.dumps(message), rest)]


def tool_list(kind, size, cursor):
    """A page of tools. A list of the kind `values` or `bytes` has four pages."""
    page, tools = int(cursor or 0), [{"name": "make", "inputSchema": {}}]
    if kind == "tools":
        tools = [{"name": f"t{nth}", "inputSchema": {}} for nth in range(size)]
    elif kind == "values":
        tools[0]["inputSchema"] = {"examples": [0] * (size // 4)}
    elif kind == "bytes":
        tools[0]["description"] = "x" * (size // 4)
    pages = {"pages": size, "values": 4, "bytes": 4}.get(kind, 1)
    return {"tools": tools, **({"nextCursor": str(page + 1)} if page + 1 < pages else {})}


def answer(request, kind="", size="0"):
    """The parts of an MCP answer."""
    params, head = request.get("params") or {}, '{"jsonrpc":"2.0","id":%s,"result":' % json.dumps(request["id"])
    order = params.get("arguments", {})
    if request["method"] == "initialize":
        about = {"name": "test", "version": "1"}
        result = json.dumps({"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": about})
    elif request["method"] == "tools/list":
        result = json.dumps(tool_list(kind, int(size), params.get("cursor")))
    elif "structure" in order:
        result = '{"content":[],"structuredContent":{"rows":%s}}' % rows(order["structure"] // 8)
    elif "values" in order:
        result = '{"content":[{"type":"text","text":"x"}],"_meta":{"rest":[%s0]}}' % ("0," * order["values"])
    elif "endless" in order:
        return itertools.chain([head, '{"content":[{"type":"text","text":"'], endless())
    else:
        sys.stderr.write(("e" * order.get("error_bytes", 0) + "\n") * order.get("error_lines", 0))
        result = json.dumps({"content": [{"type": "text", "text": "x" * order.get("text", 1)}]})
    return [head, result, "}"]


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        self.send_error(405)

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        status, headers = 200, {"content-type": "application/json"}
        if self.path == "/chat/completions" and request["messages"][-1]["content"].endswith('{"gzip":true}'):
            headers["content-encoding"], parts = "gzip", [gzip.compress(b" " * (1 << 20))] * 4096
        elif len(request.get("tools", [])) > 128:
            status, parts = 400, ['{"error":{"message":"array too long","param":"tools"}}']
        elif self.path == "/chat/completions":
            parts = completion(request["messages"], request.get("tools", []))
        elif "id" not in request:
            status, parts = 202, []
        elif self.path == "/events":
            headers["content-type"], parts = "text/event-stream", itertools.chain(["data: "], answer(request), ["\n\n"])
        else:
            parts = answer(request)
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        try:
            for part in parts:
                self.wfile.write(part if isinstance(part, bytes) else part.encode())
        except ConnectionError:
            pass


if sys.argv[1] == "http":
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    print(f"http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
for line in sys.stdin:
    request = json.loads(line)
    if "id" in request:
        sys.stdout.writelines(answer(request, *sys.argv[2:]))
        print(flush=True)
