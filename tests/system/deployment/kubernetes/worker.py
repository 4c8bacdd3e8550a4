"""Leases ids in a pod, prints each one, and exits if an id is not above the previous one.

HIGHWATER_URL, HIGHWATER_CA_CERT and HIGHWATER_TOKEN_FILE configure the client.
"""

import itertools
import sys
import time

import highwater

# A busy machine must not cause a failure.
DEADLINE_SECONDS = 60
PAUSE_SECONDS = 0.05
# One lease in this many uses a new client, which resolves the Service and verifies the certificate.
NEW_CLIENT_INTERVAL = 10


def lease(client: highwater.Client, number: int) -> int:
    if number % NEW_CLIENT_INTERVAL != 0:
        return client.lease("photos").ids[0]
    with highwater.Client(deadline=DEADLINE_SECONDS) as new_client:
        return new_client.lease("photos").ids[0]


def main() -> None:
    client = highwater.Client(deadline=DEADLINE_SECONDS)
    previous = 0
    for number in itertools.count():
        time.sleep(PAUSE_SECONDS)
        try:
            current = lease(client, number)
        except (highwater.Unavailable, highwater.UnknownOutcome) as error:
            print(f"unavailable: {error!r}", flush=True)
            continue
        if current <= previous:
            sys.exit(f"id {current} follows id {previous}")
        print(current, flush=True)
        previous = current


if __name__ == "__main__":
    main()
