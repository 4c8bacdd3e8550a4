"""The checks that apply to every scenario."""


class Ledger:
    """Records each id that the client returns."""

    def __init__(self, delivered):
        self.delivered = delivered
        self.ids = set()
        self.leases = {}  # each range and its idempotency key
        self.highest = -1  # of the handle in the driver's own process

    def add_from_handle(self, callers):
        """Records the ids of concurrent callers of the handle, and returns them in ascending order."""
        ids = sorted(id for texts in callers for id in self.add(texts))
        if ids:
            assert self.highest < ids[0], f"the handle returned {ids[0]} after {self.highest}"
            self.highest = ids[-1]
        return ids

    def add(self, texts):
        """Records the ids of one caller, and returns them."""
        ids = [int(text) for text in texts]
        for index, id in enumerate(ids):
            assert id not in self.ids and not any(id in lease for lease in self.leases), f"{id} was returned twice"
            assert index == 0 or ids[index - 1] < id, f"a caller got {id} after {ids[index - 1]}"
            assert any(id in grant for grant in self.delivered), f"{id} is in no grant that a proxy delivered"
            self.ids.add(id)
        return ids

    def add_lease(self, lease, key):
        assert lease in self.delivered, f"no proxy delivered {lease}"
        if key and self.leases.get(lease) == key:
            return
        assert not any(id in lease for id in self.ids), f"{lease} contains an id that the handle returned"
        for other in self.leases:
            assert lease[-1] < other[0] or other[-1] < lease[0], f"{lease} overlaps {other}"
        self.leases[lease] = key

    def unused(self):
        """Returns the number of delivered ids that the handle has not returned."""
        return sum(len(grant) for grant in set(self.delivered)) - len(self.ids)

    def assert_shares_no_grant(self, other):
        """Checks the delivered ranges of two clients, which include the ids that are still buffered."""
        for ours in self.delivered:
            for theirs in other.delivered:
                assert ours[-1] < theirs[0] or theirs[-1] < ours[0], f"two clients got {ours} and {theirs}"
