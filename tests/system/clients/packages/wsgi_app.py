"""A web application that takes an id while it loads, before the server forks its workers."""

import json
import logging
import os
import sys
import threading

import held_log

import highwater

photos = highwater.Client(deadline=30).sequence("photos")
photos.next_id()
if "uwsgi" in sys.modules:
    photos.next_ids(90)  # triggers a refill
    assert threading.active_count() == 1, "a worker can deadlock if uWSGI forks it while a thread runs"
else:
    held_log.start_write()


def application(_environ, start_response):
    logging.warning("request")
    body = json.dumps({"pid": os.getpid(), "ids": photos.next_ids(30)}).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
