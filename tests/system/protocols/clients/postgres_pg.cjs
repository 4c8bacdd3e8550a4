// Leases from the new sequence `photos` with node-postgres. The argument is the URL.
const assert = require("node:assert/strict");
const { Pool } = require("pg");

async function main() {
  const pool = new Pool({ connectionString: process.argv[2] });
  const ids = async (...query) => (await pool.query(...query)).rows.map((row) => row.nextval);
  const series = { name: "series", text: "SELECT nextval($1) FROM generate_series(1, $2)" };

  assert.deepEqual(await ids("SELECT nextval('photos')"), ["1"]);
  assert.deepEqual(await ids("SELECT nextval($1)", ["photos"]), ["2"]);
  assert.deepEqual(await ids({ ...series, values: ["photos", 2] }), ["3", "4"]);
  assert.deepEqual(await ids({ ...series, values: ["photos", 1] }), ["5"]);
  await assert.rejects(ids("SELECT nextval($1)", ["a b"]), { code: "42602" });
  const concurrent = await Promise.all([1, 2, 3].map(() => ids("SELECT nextval('photos')")));
  assert.deepEqual(concurrent.flat().sort(), ["6", "7", "8"]);
  await pool.end();
  console.log("ok");
}

main();
