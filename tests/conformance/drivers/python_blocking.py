"""The driver of `highwater.Client`."""

from functools import partial

import highwater
from shared import describe_library_error, in_child, in_threads, merge, serve


class Driver:
    def open(self, urls, sequence, deadline_ms, token_file, cluster_id, max_age_ms=None, reserve_ms=None):
        self.client = highwater.Client(urls, deadline=deadline_ms / 1000, token_file=token_file, cluster_id=cluster_id)
        max_age = None if max_age_ms is None else max_age_ms / 1000
        reserve = None if reserve_ms is None else reserve_ms / 1000
        self.name = sequence
        self.open_handle = partial(self.client.sequence, max_age=max_age, reserve=reserve)
        self.handle = self.open_handle(sequence)

    def take(self, calls, batch, sequence=None):
        handle = self.open_handle(sequence) if sequence else self.handle
        ids = []
        try:
            for _ in range(calls):
                ids += [handle.next_id()] if batch == 1 else handle.next_ids(batch)
        except highwater.HighwaterError as error:
            return ids, describe_library_error(error)
        return ids, None

    def next(self, calls, batch, callers, sequence=None):
        return in_threads(callers, lambda: self.take(calls, batch, sequence))

    def fork(self, calls):
        return in_child(lambda: merge([self.take(calls, 1)]))

    def lease(self, count, key):
        grant = self.client.lease(self.name, count, key=key)
        return {"first": str(grant.first), "last": str(grant.last)}

    def advance(self, to):
        return {"changed": self.client.advance(self.name, int(to))["changed"]}

    def retire(self):
        self.client.retire(self.name)

    def discard(self):
        self.handle.discard()


serve(Driver(), highwater.HighwaterError, describe_library_error)
