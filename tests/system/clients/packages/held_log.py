"""A log file in which the client's log thread is in the middle of a write when the process first forks."""

import io
import logging
import os
import threading

import highwater._log

PATIENCE = 20


class HeldFile(io.RawIOBase):
    def __init__(self) -> None:
        self.is_writing = threading.Event()
        self.is_forking = threading.Event()

    def writable(self) -> bool:
        return True

    def write(self, data: bytes) -> int:
        if not self.is_writing.is_set():
            self.is_writing.set()
            self.is_forking.wait(PATIENCE)
        return len(data)


def start_write() -> None:
    """Returns once the log thread holds the lock of the root logger's file."""
    file = HeldFile()
    logging.basicConfig(stream=io.TextIOWrapper(io.BufferedWriter(file)))
    os.register_at_fork(before=file.is_forking.set)
    highwater._log._HANDLERS_WAIT_MAX = 10 * PATIENCE  # a busy machine must not make the write look blocked
    highwater._log.log(logging.WARNING, "before the fork")
    assert file.is_writing.wait(PATIENCE)
