// Replays the refills that all libraries must size alike.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";

const RECORD =
  process.env.HIGHWATER_TEST_RANGE_SIZES ?? new URL("../../../tests/conformance/range_sizes.txt", import.meta.url);

// The package does not export this class.
const entryPoint = createRequire(import.meta.url).resolve("highwater-client");
const { Sizer } = createRequire(entryPoint)("./sizer.js");

test("refills match the shared record", () => {
  let sizer;
  for (const [index, line] of readFileSync(RECORD, "utf8").split("\n").entries()) {
    const [kind, ...fields] = line.split(" ");
    if (kind === "case") {
      const [min, max, maxAge] = fields.slice(1).map(Number);
      sizer = new Sizer({ min, max, maxAgeMs: maxAge / 1_000 || Infinity });
    } else if (kind === "refill") {
      const [time, used, missing, ...expected] = fields.map(Number);
      const count = sizer.nextCount(time / 1_000, used, missing);
      assert.deepEqual([count, sizer.lowWater(count), Number(sizer.isQuiet)], expected, `line ${index + 1}`);
    }
  }
  assert.ok(sizer, "the record has no case");
});
