"""Rejects grants that may repeat ids."""

from __future__ import annotations

import os
import re
import threading

from . import Fenced, Grant
from ._constants import FENCED_HINT


class Fence:
    """Compares each grant with the client's earlier grants.

    It detects a cluster that was restored with too small an advance, and an old cluster that still runs alongside its
    restored copy. The responses to concurrent leases may arrive in any order.
    """

    def __init__(self, cluster_id: str | None) -> None:
        self._setting = "HIGHWATER_CLUSTER_ID" if cluster_id is None else "cluster_id"
        if cluster_id is None:
            cluster_id = os.environ.get("HIGHWATER_CLUSTER_ID") or None
        if cluster_id is not None and not re.fullmatch(r"[0-9a-fA-F]{32}", cluster_id):
            rule = f"set {self._setting} to the 32 hex digits from `highwater cluster status`"
            raise ValueError(f"{cluster_id!r} is not a cluster id: {rule}")
        self.lock = threading.Lock()
        self.pinned = cluster_id and cluster_id.lower()
        self._latest: tuple[int, str] | None = None  # the latest epoch and its cluster
        self._highest: dict[str, int] = {}  # the highest granted id of each sequence
        # The epoch of each sequence's latest grant, and the highest id granted before that epoch, or -1.
        self._before_epoch: dict[str, tuple[int, int]] = {}
        self._cached: dict[str, bool] = {}

    def highest(self, sequence: str) -> int | None:
        return self._highest.get(sequence)

    def is_cached(self, sequence: str) -> bool:
        return self._cached.get(sequence, False)

    def forget_cache(self, sequence: str | None) -> None:
        """Makes the next lease of this sequence, or of any, carry an idempotency key."""
        if sequence is None:
            self._cached.clear()
        else:
            self._cached.pop(sequence, None)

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

    def bind(self, node: str, epoch: int, cluster: str) -> None:
        """Binds the client to the cluster that `node` reported, or raises `Fenced`."""
        with self.lock:
            if not self._highest:
                self._latest = None  # before the first grant, the latest check decides
            reason = self.rejection_reason(epoch, cluster)
            if reason:
                raise Fenced(f"{node} must not be used: {reason}; {FENCED_HINT}")
            self._latest = (epoch, cluster)

    def admit(self, grant: Grant, floor: int | None) -> None:
        """Records the grant, or raises `Fenced`. `floor` was the sequence's highest id when the lease began.

        Every grant, even a replayed or concurrent one, must also be above all ids of earlier epochs.
        """
        rejected = f"{grant.first} to {grant.last} of {grant.sequence} must not be used"
        with self.lock:
            reason = self.rejection_reason(grant.epoch, grant.cluster)
            if reason:
                raise Fenced(f"{rejected}: {reason}; {FENCED_HINT}")
            epoch, before_epoch = self._before_epoch.get(grant.sequence, (grant.epoch, -1))
            if epoch < grant.epoch:
                before_epoch = self._highest.get(grant.sequence, -1)
            floor = before_epoch if floor is None else max(floor, before_epoch)
            if grant.first <= floor:
                cause = "a restore advanced the sequence too little, or the nodes' disks were rolled back"
                error = Fenced(f"{rejected}: {floor} was already granted, so {cause}; {FENCED_HINT}")
                error._repeats_ids = True
                raise error
            self._latest = (grant.epoch, grant.cluster)
            self._before_epoch[grant.sequence] = (grant.epoch, before_epoch)
            self._highest[grant.sequence] = max(grant.last, self._highest.get(grant.sequence, 0))
            self._cached[grant.sequence] = grant.cached
