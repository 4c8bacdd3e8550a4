// Stores photos with Drizzle, and prints the title and id of each row that it wrote.
//
// It needs the sequence `photos`, and the table of schema.sql in the PostgreSQL database at DATABASE_URL.

import { drizzle } from "drizzle-orm/node-postgres";
import { bigint, integer, pgTable, text } from "drizzle-orm/pg-core";
import { Client } from "highwater-client";

const photo = pgTable("photo", {
  // The mode "number" would round an id above 2^53. `$defaultFn` cannot wait for a lease, so each insert passes its id.
  id: bigint({ mode: "bigint" }).primaryKey(),
  title: text().notNull().unique(),
  views: integer().notNull().default(0),
});

const photos = new Client().sequence("photos");
const db = drizzle(process.env.DATABASE_URL!);

const single = await db.insert(photo).values({ id: await photos.nextId(), title: "cover" }).returning();

const titles = Array.from({ length: 500 }, (_, page) => `page-${page}`);
const ids = await photos.nextIds(titles.length);
const bulk = await db.insert(photo).values(titles.map((title, i) => ({ id: ids[i]!, title }))).returning();

/** An existing row keeps its id, and the new id becomes a gap. */
async function view(title: string): Promise<(typeof photo.$inferSelect)[]> {
  const insert = db.insert(photo).values({ id: await photos.nextId(), title, views: 1 });
  return insert.onConflictDoUpdate({ target: photo.title, set: { views: 1 } }).returning();
}

const rows = [single, bulk, await view("cover"), await view("back")].flat();
for (const { title, id } of rows) console.log(`${title} ${id}`);
await db.$client.end();
