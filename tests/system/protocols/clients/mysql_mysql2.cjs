// Takes ids with mysql2, in text and prepared statements. Arguments: HOST PORT [CA_FILE TOKEN].
const assert = require("node:assert");
const fs = require("node:fs");
const mysql = require("mysql2/promise");

async function main([host, port, ca, password = "unused"]) {
  const ssl = ca && { ca: fs.readFileSync(ca) };
  const connection = await mysql.createConnection({ host, port, user: "app", password, ssl });
  const value = async (method, sql) => Object.values((await connection[method](sql))[0][0])[0];
  const clear = {
    query: () => connection.reset(),
    execute: () => connection.changeUser({ user: "other", password }),
  };
  for (const method of ["query", "execute"]) {
    const [ticket] = await connection[method]("REPLACE INTO Tickets64 (stub) VALUES (?)", ["a"]);
    const last = await value(method, "SELECT LAST_INSERT_ID()");
    const update = "UPDATE Tickets64 SET id = LAST_INSERT_ID(id + ?) WHERE stub = ?";
    const [block] = await connection[method](update, [10, "a"]);
    const next = await value(method, "SELECT NEXTVAL(Tickets64)");
    const error = await connection[method]("INSERT INTO missing VALUES ()").catch((e) => e);
    console.log(`${ticket.insertId} ${last} ${block.insertId} ${next} ${error.errno}`);

    await clear[method]();
    assert.equal(await value(method, "SELECT LASTVAL(Tickets64)"), null);
  }
  await connection.end();
}

main(process.argv.slice(2));
