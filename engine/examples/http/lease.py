import json, os, time
from urllib import error, request


def post(action: str, body: object) -> tuple[dict[str, int], float]:
    url, sent = f"{os.environ['CREWLET_API']}/leases/lock:report/{action}", time.monotonic()
    headers = {"Authorization": f"Bearer {os.environ['CREWLET_API_TOKEN']}", "Content-Type": "application/json"}
    try:
        lease = json.load(request.urlopen(request.Request(url, json.dumps(body).encode(), headers), timeout=30))
    except error.HTTPError as reply:  # Only 409 means no. A 503 is unknown, and so is a lost connection.
        raise (SystemExit(f"no: {reply.read().decode()}") if reply.code == 409 else reply) from None
    return lease, sent + (lease.get("waited_ms", 0) + lease.get("valid_ms", 0)) / 1000


lease, until = post("acquire?wait=5s", {"ttl_ms": 30_000})
for step in range(3):
    while until - time.monotonic() < 10:  # Each step must take less than these 10 s.
        lease, until = post("renew", lease)
    print("step", step, "with fencing token", lease["token"])
post("release", lease)
