"""Prints the trace of a history."""

import time

BEGAN = time.monotonic()


def trace(text: str) -> None:
    indented = text.rstrip().replace("\n", "\n" + " " * 10)
    print(f"{time.monotonic() - BEGAN:7.2f} {indented}\n", end="")
