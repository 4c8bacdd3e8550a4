// A proxy that hangs, with scripted responses.

import assert from "node:assert/strict";
import { test } from "node:test";

import { inMemory } from "./support.mjs";

const CLUSTER = { cluster: "a".repeat(32), epoch: 1 };
const GRANT = { ...CLUSTER, sequence: "photos", first: 1, last: 1, count: 1, increment: 1, term: 1, index: 1 };

test("the check of the node list does not wait for a probe that hangs", async (t) => {
  const responses = [new Promise(() => {}), [200, CLUSTER], [201, GRANT]];

  assert.equal((await inMemory(t, "proxy:1", () => responses.shift()).lease("photos")).first, 1n);
});
