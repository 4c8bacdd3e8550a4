"""The parts that the drivers written in Python have in common."""

import json
import logging
import os
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor

KINDS = {"Refused": "refused", "Unavailable": "unavailable", "UnknownOutcome": "unknown", "Fenced": "fenced"}

# The runner checks the client's warnings, which the package prints only if logging is configured.
logging.basicConfig()


def send(reply):
    print(json.dumps(reply), flush=True)


def serve(driver, failure, describe):
    """Passes each request to the driver's method of that name."""
    for line in sys.stdin:
        request = json.loads(line)
        try:
            reply = getattr(driver, request.pop("op"))(**request)
        except failure as error:
            reply = {"error": describe(error)}
        send(reply or {})


def describe_library_error(error):
    return {"kind": KINDS[type(error).__name__], "outcome": error.outcome, "code": error.code, "text": str(error)}


def merge(results):
    """Builds the reply to `next` from each caller's ids and error."""
    errors = [error for _, error in results if error]
    reply = {"ids": [[str(id) for id in ids] for ids, _ in results]}
    return {**reply, "error": errors[0]} if errors else reply


def in_threads(callers, take):
    with ThreadPoolExecutor(callers) as pool:
        return merge(list(pool.map(lambda _: take(), range(callers))))


def in_child(work):
    """Returns the reply that `work` produces in a forked child."""
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        try:
            with open(writer, "w") as pipe:
                json.dump(work(), pipe)
        except BaseException:
            traceback.print_exc()
        os._exit(0)
    os.close(writer)
    with open(reader) as pipe:
        reply = json.load(pipe)
    os.waitpid(child, 0)
    return reply
