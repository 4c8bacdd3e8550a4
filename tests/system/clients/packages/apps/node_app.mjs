// An HTTP server in cluster mode. Its arguments are the number of workers and the descriptor of a listening socket.
import cluster from "node:cluster";
import { createServer } from "node:http";

import { Client } from "highwater-client";
import pg from "pg";

const [workers, fd] = process.argv.slice(2).map(Number);
const client = new Client(undefined, {
  deadlineMs: 1000 * Number(process.env.DEADLINE),
  rangeMax: Number(process.env.RANGE_MAX),
});
const photos = client.sequence("photos");
const pool = new pg.Pool();

async function store(name, ids) {
  await pool.query("INSERT INTO photo (id, request) SELECT unnest($1::bigint[]), $2", [ids.map(String), name]);
}

async function create(request, response) {
  try {
    const ids = [await photos.nextId(), ...(await photos.nextIds(2))];
    await store(request.url.split("/").pop(), ids);
    response.end(JSON.stringify({ pid: process.pid, ids: ids.map(String) }));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
}

if (cluster.isPrimary) {
  await store("before the fork", [await photos.nextId()]);
  for (let started = 0; started < workers; started++) cluster.fork();
} else {
  createServer(create).listen({ fd });
}
