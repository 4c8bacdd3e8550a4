// Drives Highwater with ioredis or node-redis.
//
// Usage: redis_client.cjs ioredis|node-redis REDIS_PORT SENTINEL_PORT
//
// TOKEN and CA enable authentication and TLS.

const assert = require("node:assert/strict");
const fs = require("node:fs");

const host = "127.0.0.1";
const [name, ...ports] = process.argv.slice(2);
const password = process.env.TOKEN;
const tls = password && { ca: fs.readFileSync(process.env.CA) };
const socket = tls ? { tls: true, ...tls } : {};

/** @typedef {{host: string, port: number}} Address */

const libraries = {
  ioredis: {
    /** @param {Address} address */
    direct: (address) => new (require("ioredis"))({ ...address, password, tls }),
    /** @param {Address[]} sentinels */
    sentinel: (sentinels) =>
      new (require("ioredis"))({
        name: "any-name",
        sentinels,
        password,
        tls,
        sentinelTLS: tls,
        enableTLSForSentinelMode: Boolean(tls),
      }),
    /** @param {[Error | null, number][]} replies */
    results: (replies) => replies.map(([error, id]) => error ?? id),
  },
  "node-redis": {
    /** @param {Address} address */
    direct: (address) =>
      require("redis")
        .createClient({ socket: { ...address, ...socket }, password })
        .connect(),
    /** @param {Address[]} sentinelRootNodes */
    sentinel: (sentinelRootNodes) =>
      require("redis")
        .createSentinel({
          name: "any-name",
          sentinelRootNodes,
          nodeClientOptions: { socket, password },
          sentinelClientOptions: { socket },
        })
        // node-redis requires a listener, and reports each unreachable sentinel to it.
        .on("error", () => {})
        .connect(),
    /** @param {number[]} replies */
    results: (replies) => replies,
  },
};
const library = libraries[name];
const addresses = ports.map((port) => ({ host, port: Number(port) }));

/** @returns {Promise<void>} */
async function commands() {
  const client = await library.direct(addresses[0]);
  assert.equal(await client.get(name), null);
  assert.equal(await client.incr(name), 1);
  assert.equal(await (client.incrBy ?? client.incrby).call(client, name, 10), 11);
  assert.equal(await client.get(name), "11");
  assert.deepEqual(library.results(await client.multi().incr(name).incr(name).exec()), [12, 13]);
  const expected = Array.from({ length: 1000 }, (_, index) => 14 + index);
  assert.deepEqual(await Promise.all(expected.map(() => client.incr(name))), expected);
  await assert.rejects(client.del(name), /Highwater supports INCR/);
  const master = await library.sentinel(addresses.slice(1));
  assert.equal(await master.incr(name), 1014);
  console.log("ok");
}

commands().then(() => process.exit(0));
