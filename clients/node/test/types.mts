// Uses the published types. It is only compiled, as an ES module and as CommonJS, and never run.

import { Client, type Grant, HighwaterError, type Outcome, type Sequence } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

export async function use(): Promise<bigint[] | Outcome> {
  const client: Client = new FakeCluster().client({ deadlineMs: 100 });
  const photos: Sequence = client.sequence("photos", { rangeMax: 50, reserveMs: 900_000 });
  // @ts-expect-error: ids are bigints
  const rounded: number = await photos.nextId();
  // @ts-expect-error: the option is deadlineMs
  void new Client("127.0.0.1:7101", { deadline: rounded });
  // @ts-expect-error: the option is deadlineMs
  await photos.nextId({ timeout: 100 });
  await photos.nextIds(2, { deadlineMs: 100 });
  try {
    const grant: Grant = await photos.lease(2, { key: "order-17" });
    for await (const id of photos) return [id, ...grant];
  } catch (error) {
    if (error instanceof HighwaterError) return error.outcome;
  }
  return [];
}
