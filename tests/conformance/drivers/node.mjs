// The driver of the Node client.

import { createInterface } from "node:readline";
import { Client, Fenced, Refused, Unavailable, UnknownOutcome } from "highwater-client";

const KINDS = { refused: Refused, unavailable: Unavailable, unknown: UnknownOutcome, fenced: Fenced };

let client, handle, name, options;

function describe(error) {
  const kind = Object.keys(KINDS).find((key) => error instanceof KINDS[key]);
  if (!kind) throw error;
  return { kind, outcome: error.outcome, code: error.code, text: error.message };
}

async function take(source, calls, batch) {
  const ids = [];
  try {
    for (let call = 0; call < calls; call++) {
      ids.push(...(batch === 1 ? [await source.nextId()] : await source.nextIds(batch)));
    }
  } catch (error) {
    return { ids, error: describe(error) };
  }
  return { ids };
}

const operations = {
  open({ urls, sequence, deadline_ms: deadlineMs, token_file: tokenFile, cluster_id: clusterId, ...settings }) {
    client = new Client(urls, { deadlineMs, tokenFile: tokenFile ?? undefined, clusterId: clusterId ?? undefined });
    name = sequence;
    options = { maxAgeMs: settings.max_age_ms ?? undefined, reserveMs: settings.reserve_ms ?? undefined };
    handle = client.sequence(name, options);
  },
  async next({ calls, batch, callers, sequence }) {
    const source = sequence ? client.sequence(sequence, options) : handle;
    const results = await Promise.all(Array.from({ length: callers }, () => take(source, calls, batch)));
    return { ids: results.map(({ ids }) => ids.map(String)), error: results.find(({ error }) => error)?.error };
  },
  async lease({ count, key }) {
    const { first, last } = await client.lease(name, count, { key: key ?? undefined });
    return { first: String(first), last: String(last) };
  },
  async advance({ to }) {
    const { changed } = await client.advance(name, BigInt(to));
    return { changed };
  },
  async retire() {
    await client.retire(name);
  },
  discard() {
    handle.discard();
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  let reply;
  try {
    reply = await operations[request.op](request);
  } catch (error) {
    reply = { error: describe(error) };
  }
  console.log(JSON.stringify(reply ?? {}));
}
