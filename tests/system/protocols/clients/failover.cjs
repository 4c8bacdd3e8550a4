// Takes ids with ioredis or node-redis. See failover.rs for the input and output.
//
// Usage: failover.cjs ioredis|node-redis CODE

const readline = require("node:readline");
const { setTimeout } = require("node:timers/promises");
const vm = require("node:vm");

const ATTEMPTS = 200;
const [library, code] = process.argv.slice(2);
const imports = library === "ioredis" ? { Redis: require("ioredis") } : require("redis");
const report = (error) => console.error(library, String(error));
let client;

/** @returns {Promise<void>} */
async function connect() {
  const create = vm.compileFunction(`${code}; return client;`, Object.keys(imports));
  const created = create(...Object.values(imports)).on("error", report);
  client = library === "ioredis" ? created : await created.connect();
}

/** @returns {Promise<number>} */
async function lease() {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    try {
      if (!client) await connect();
      return await client.incr("ids");
    } catch (error) {
      report(error);
      await setTimeout(100);
    }
  }
  throw new Error("no attempt succeeded");
}

/** @returns {Promise<void>} */
async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    if (line === "connect") client = undefined;
    console.log(String(await lease()));
  }
}

main().then(() => process.exit(0));
