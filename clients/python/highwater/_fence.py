"""Rejects grants that may repeat ids."""

from __future__ import annotations

import os
import threading
from collections import OrderedDict
from collections.abc import Container
from typing import NamedTuple

from . import Fenced, Grant
from ._constants import FENCED_HINT
from ._protocol import CLUSTER_ID

# The fence forgets the least recently leased sequences beyond this number, except those with an open handle.
_SEQUENCES_MAX = 100_000
_NO_ID = -1  # lower than every id
_REPEAT_HINT = "repair the cause as docs/guide/clients.md#fenced-refills describes, and then restart"


class _Cluster(NamedTuple):
    epoch: int
    id: str


class _History:
    """What the accepted grants have shown about one sequence."""

    __slots__ = ("epoch", "floor", "highest", "is_cached")

    def __init__(self, first: Grant) -> None:
        self.epoch = first.epoch  # of the latest grant
        self.highest = first.last
        # Even a replayed or concurrent grant must exceed this id. A new epoch raises it.
        self.floor = _NO_ID
        self.is_cached = first.cached

    def floor_in(self, epoch: int) -> int:
        """A restore drops all idempotency keys, so even a replay must be above the ids of earlier epochs."""
        return self.highest if self.epoch < epoch else self.floor

    def record(self, grant: Grant) -> None:
        self.floor = self.floor_in(grant.epoch)
        self.epoch = grant.epoch
        self.highest = max(self.highest, grant.last)
        self.is_cached = grant.cached


class Fence:
    """Compares each grant with the client's earlier grants.

    It detects a cluster that was restored with too small an advance, and an old cluster that still runs alongside its
    restored copy. The responses to concurrent leases may arrive in any order.

    A grant that repeats ids fences its sequence permanently. Each rejected grant raises the cluster's mark, so a retry
    would soon pass the comparison with ids that other workers hold.
    """

    def __init__(self, cluster_id: str | None, open_sequences: Container[str]) -> None:
        self._setting = "HIGHWATER_CLUSTER_ID" if cluster_id is None else "cluster_id"
        if cluster_id is None:
            cluster_id = os.environ.get("HIGHWATER_CLUSTER_ID") or None
        if cluster_id is not None and not CLUSTER_ID.fullmatch(cluster_id):
            rule = f"set {self._setting} to the 32 hex digits from `highwater cluster status`"
            raise ValueError(f"{cluster_id!r} is not a cluster id: {rule}")
        self.lock = threading.Lock()
        self.pinned = cluster_id and cluster_id.lower()
        self._latest: _Cluster | None = None  # the cluster with the highest epoch
        self._histories: OrderedDict[str, _History] = OrderedDict()  # the least recently leased first
        self._open_sequences = open_sequences
        self._repeats: dict[str, str] = {}  # the error message of each fenced sequence, which is never forgotten

    def cluster(self) -> str | None:
        """Returns the id of the pinned or current cluster, or None if the client knows none yet."""
        latest = self._latest
        return self.pinned or (latest.id if latest else None)

    def highest(self, sequence: str) -> int | None:
        history = self._histories.get(sequence)
        return None if history is None else history.highest

    def is_fenced(self, sequence: str) -> bool:
        return sequence in self._repeats

    def require_unfenced(self, sequence: str) -> None:
        """Raises `Fenced` if a grant of the sequence has ever repeated ids."""
        if self.is_fenced(sequence):
            raise Fenced(self._repeats[sequence])

    def is_cached(self, sequence: str) -> bool:
        history = self._histories.get(sequence)
        return history is not None and history.is_cached

    def forget_cache(self, sequence: str | None) -> None:
        """Makes the next lease of this sequence, or of any, carry an idempotency key."""
        for name in list(self._histories) if sequence is None else [sequence]:
            if history := self._histories.get(name):
                history.is_cached = False

    def rejection_reason(self, epoch: int, cluster: str) -> str | None:
        """Returns why this client must not use the cluster, or None if it may."""
        seen_epoch, seen_cluster = self._latest or (epoch, cluster)
        if self.pinned not in (None, cluster):
            return f"this client is pinned to the cluster {self.pinned} by {self._setting}, not to {cluster}"
        if epoch < seen_epoch:
            return f"this client has seen epoch {seen_epoch}, but cluster {cluster} is in epoch {epoch}"
        if epoch == seen_epoch and cluster != seen_cluster:
            return f"this client already uses cluster {seen_cluster}, not {cluster}"
        return None

    def pin_error(self, node: str) -> Fenced:
        """Returns the error for a node that has refused the pinned cluster without naming its own."""
        reason = f"this client is pinned to the cluster {self.pinned} by {self._setting}, and the node is in another"
        return Fenced(f"{node} must not be used: {reason}; {FENCED_HINT}")

    def bind(self, node: str, epoch: int, cluster: str) -> None:
        """Binds the client to the cluster that `node` reported, or raises `Fenced`."""
        with self.lock:
            if not self._histories:
                self._latest = None  # before the first grant, the latest check decides
            reason = self.rejection_reason(epoch, cluster)
            if reason:
                raise Fenced(f"{node} must not be used: {reason}; {FENCED_HINT}")
            self._latest = _Cluster(epoch, cluster)

    def admit(self, grant: Grant, highest_when_sent: int | None) -> None:
        """Records the grant, or raises `Fenced`. It must exceed `highest_when_sent` and the sequence's floor."""
        rejected = f"{grant.first} to {grant.last} of {grant.sequence} must not be used"
        with self.lock:
            self.require_unfenced(grant.sequence)
            reason = self.rejection_reason(grant.epoch, grant.cluster)
            if reason:
                raise Fenced(f"{rejected}: {reason}; {FENCED_HINT}")
            history = self._histories.get(grant.sequence) or _History(grant)
            required = history.floor_in(grant.epoch)
            if highest_when_sent is not None:
                required = max(required, highest_when_sent)
            if grant.first <= required:
                cause = "a restore advanced the sequence too little, or the nodes' disks were rolled back"
                problem = f"{rejected}: {required} was already granted, so {cause}"
                effect = f"this client rejects every further lease of {grant.sequence}"
                self._repeats[grant.sequence] = f"{problem}; {effect}: {_REPEAT_HINT}"
                raise Fenced(self._repeats[grant.sequence])
            self._latest = _Cluster(grant.epoch, grant.cluster)
            history.record(grant)
            self._histories[grant.sequence] = history
            self._histories.move_to_end(grant.sequence)
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        """Examines up to 2 sequences per grant, so that the fence shrinks again after it has skipped an open one."""
        for _ in range(min(2, len(self._histories) - _SEQUENCES_MAX)):
            oldest = next(iter(self._histories))
            if oldest in self._open_sequences:
                self._histories.move_to_end(oldest)
            else:
                del self._histories[oldest]
