"""`shards.py NAME` is a worker. The live workers share six partitions, and each partition has at most one worker."""

import secrets, sys, time
from collections import defaultdict

from api import Lease, call, good_until

ME, PARTITIONS = f"member:{sys.argv[1]}", [f"partition:{number}" for number in range(6)]
held: dict[str, tuple[Lease, float]] = {}
secret: dict[str, str] = defaultdict(lambda: secrets.token_hex(16))  # A repeat after a 503 needs the same one.


def acquire(name: str) -> None:
    sent = time.monotonic()
    status, lease = call(f"/leases/{name}/acquire?wait=1", {"holder": sys.argv[1], "secret": secret[name]})
    if status == 200:
        held[name] = lease, good_until(sent, lease)
        del secret[name]


def release(names: set[str]) -> None:
    for name in sorted(names):
        call(f"/leases/{name}/release", held.pop(name)[0])


def renew() -> None:
    sent = time.monotonic()
    status, reply = call("/leases/renew", {"leases": [lease for lease, _ in held.values()]})
    for result in reply["leases"] if status == 200 else []:
        if result["status"] == 200:
            held[result["name"]] = result["lease"], good_until(sent, result["lease"])
        elif result["status"] == 409:
            del held[result["name"]]


version, wanted = "", {ME}
try:
    while True:
        release(held.keys() - wanted)
        for name in sorted(wanted - held.keys()):
            acquire(name)
        if held:
            renew()
        # The work goes here, with each lease's fencing token. It must take less than these 5 s.
        safe = [name for name in PARTITIONS if name in held and held[name][1] - time.monotonic() > 5]
        print("working on", *safe, flush=True)
        status, reply = call(f"/leases?class=member&wait=10&after={version}")
        if status == 200:  # After a 503 the members are unknown, so the share stays.
            version, members = reply["version"], sorted({ME, *(lease["name"] for lease in reply["leases"])})
            wanted = {ME, *PARTITIONS[members.index(ME) :: len(members)]}
finally:
    release(set(held))
