// The benchmark's Node caller: takes ids one at a time, and prints the rate as JSON.
//
// Usage: take_ids.cjs buffer|redis URL SEQUENCE WARM_IDS WARM_SECONDS SECONDS
//
// The warm-up ends after WARM_IDS or WARM_SECONDS, whichever comes first. The ids must ascend.
"use strict";

const Redis = require("ioredis");
const { Client } = require("../../clients/node");

const IDS_PER_CLOCK_READ = 1000;

/** Connects to a source. `last` is 0 in the type of its ids, which keeps the comparison fast. */
function open(source, url, name) {
  if (source === "redis") {
    const redis = new Redis(url);
    return { last: 0, nextId: () => redis.incr(name), close: () => redis.quit() };
  }
  const client = new Client(url.split(","));
  const sequence = client.sequence(name);
  return { last: 0n, nextId: () => sequence.nextId(), close: () => client.close() };
}

/** Takes ids until either limit is reached, and returns the ids per second. */
async function take(caller, seconds, idsMax) {
  const begun = performance.now();
  const elapsed = () => (performance.now() - begun) / 1000;
  let ids = 0;
  for (; ids < idsMax && elapsed() < seconds; ids += IDS_PER_CLOCK_READ) {
    for (let call = 0; call < IDS_PER_CLOCK_READ; call++) {
      const id = await caller.nextId();
      if (!(id > caller.last)) throw new Error(`id ${id} is not above the previous id ${caller.last}`);
      caller.last = id;
    }
  }
  return ids / elapsed();
}

async function main([source, url, name, warmIds, warmSeconds, seconds]) {
  const caller = open(source, url, name);
  await take(caller, Number(warmSeconds), Number(warmIds));
  const rate = await take(caller, Number(seconds), Infinity);
  await caller.close();
  const versions = {
    Node: process.versions.node,
    "Node client": require("../../clients/node/package.json").version,
    ioredis: require("ioredis/package.json").version,
  };
  console.log(JSON.stringify({ ids_per_second: rate, versions }));
}

main(process.argv.slice(2)).catch((error) => {
  console.error(String(error));
  process.exit(1);
});
