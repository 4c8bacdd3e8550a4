"""Eight threads that take ids until they are told to stop: half of them from memory, the others one lease after another.

It prints `begun` once all have an id, goes on until a line comes in, and prints how many ids it got.
"""

import sys
import threading

import highwater

client = highwater.Client(deadline=60.0)
photos = client.sequence("photos")
stop = threading.Event()
begun = threading.Barrier(9)
taken: "list[list[int]]" = [[] for _ in range(8)]
raised: "list[BaseException]" = []


def work(place: int) -> None:
    values = taken[place]
    try:
        while not stop.wait(0.001):
            values.append(photos.next_id() if place % 2 else client.lease("photos").first)
            if len(values) == 1:
                begun.wait()
    except BaseException as error:
        raised.append(error)
        begun.abort()


threads = [threading.Thread(target=work, args=(place,)) for place in range(8)]
for thread in threads:
    thread.start()
begun.wait()
print("begun", flush=True)
sys.stdin.readline()
stop.set()
for thread in threads:
    thread.join()
unused = [value for values in photos.close() for value in values]

assert not raised, raised
for values in taken:
    assert values == sorted(values), "order"
everything = [value for values in taken for value in values] + unused
assert len(everything) == len(set(everything)), "no value twice"
assert sorted(everything) == list(range(1, len(everything) + 1)), "no value is missing"
print(sum(map(len, taken)))
