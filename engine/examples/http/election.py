"""`election.py ADDRESS` is a candidate. Without an address, it observes who leads."""

import secrets, sys, time

from api import call, good_until

LEASE = "/leases/leader:api"


def lead(address: str) -> None:
    terms, status = {"value": address, "secret": secrets.token_hex(16)}, 0
    while status != 200:
        sent = time.monotonic()
        status, lease = call(f"{LEASE}/acquire?wait=20", terms)
    until = good_until(sent, lease)
    try:
        while status != 409 and until - time.monotonic() > 5:  # Each step must take less than these 5 s.
            print("leading with fencing token", lease["token"], flush=True)
            time.sleep(4)
            sent = time.monotonic()
            status, renewed = call(f"{LEASE}/renew", lease)
            if status == 200:
                until = good_until(sent, renewed)
    finally:
        call(f"{LEASE}/release", lease)


def observe() -> None:
    version = ""
    while True:
        status, reply = call(f"{LEASE}?wait=20&after={version}")
        if status == 200:
            version, leader = reply["version"], reply["lease"].get("value", "unnamed") if reply["lease"] else "none"
        else:
            version, leader = "", "unknown"
        print("leader:", leader, flush=True)


while len(sys.argv) > 1:
    lead(sys.argv[1])
observe()
