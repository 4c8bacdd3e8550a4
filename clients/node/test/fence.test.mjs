// The size of the fence. The package does not export the class, and 100,000 leases would take too long.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { pathToFileURL } from "node:url";

const index = pathToFileURL(createRequire(import.meta.url).resolve("highwater-client"));
const { Fence } = await import(new URL("fence.js", index));

test("a full fence forgets the least recently leased sequence", () => {
  const fence = new Fence(undefined);
  const lease = (sequence) => fence.accept({ sequence, cluster: "a", epoch: 1n, first: 1n, last: 1n, cached: false });
  const isKnown = (sequence) => fence.history(sequence) !== undefined;
  for (let number = 0; number < 100_000; number++) lease(`s${number}`);
  lease("s0");
  assert.ok(isKnown("s1"));

  lease("new");

  assert.deepEqual(["s0", "s1", "new"].map(isKnown), [true, false, true]);
});

test("a full fence never forgets a repeat", () => {
  const fence = new Fence(undefined);
  const lease = (sequence, highest) => fence.accept({ sequence, cluster: "a", epoch: 1n, first: 1n, last: 1n }, highest);
  assert.throws(() => lease("photos", 1n), { name: "Fenced" });

  for (let number = 0; number <= 100_000; number++) lease(`s${number}`);

  assert.throws(() => lease("photos"), { name: "Fenced" });
});
