"""The properties that a trial checks."""

from enum import Enum


class Property(Enum):
    GRANT = "a majority with working links grants"
    EVERY_NODE = "if all running nodes are such a majority, each of them grants"
    HEALTHY = "if status reports healthy, a lease succeeds at every node"
    CAN_STOP = "the cluster grants without a node that --can-stop approves"
    HARMLESS = "a harmless fault leaves status healthy, every node ready and the term unchanged"
    REPORTED = "status reports a fault that persists"
    UNIQUE = "no id repeats"
    RECOVERY = "without faults, the cluster becomes healthy"
    EXIT = "a node exits when it is stopped, and only then"
    STABLE = "the leader does not change repeatedly"


class Violation(Exception):
    def __init__(self, violated: Property, evidence: str) -> None:
        super().__init__(f"{violated.name} ({violated.value}): {evidence}")
