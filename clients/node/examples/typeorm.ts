// Stores photos with TypeORM, and prints the title and id of each row that it wrote.
//
// It needs the sequence `photos`, and the table of schema.sql in the PostgreSQL database at DATABASE_URL.
// Compile it with `experimentalDecorators`.

import { Client } from "highwater-client";
import { Column, DataSource, Entity, EventSubscriber, PrimaryColumn } from "typeorm";
import type { EntitySubscriberInterface, InsertEvent } from "typeorm";

const photos = new Client().sequence("photos");

@Entity("photo")
class Photo {
  // TypeORM represents a bigint as a string. `update: false` keeps an upsert from replacing the id of an existing row.
  @PrimaryColumn("bigint", { update: false })
  id!: string;

  @Column("text", { unique: true })
  title!: string;

  @Column("integer", { default: 0 })
  views!: number;
}

/** Unlike a `@BeforeInsert` method, a subscriber also runs for plain objects. */
@EventSubscriber()
class PhotoIds implements EntitySubscriberInterface<Photo> {
  listenTo(): typeof Photo {
    return Photo;
  }

  async beforeInsert({ entity }: InsertEvent<Photo>): Promise<void> {
    entity.id ??= String(await photos.nextId());
  }
}

const db = new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities: [Photo], subscribers: [PhotoIds] });
const repository = (await db.initialize()).getRepository(Photo);

const single = await repository.save({ title: "cover" });

const pages = Array.from({ length: 500 }, (_, page) => repository.create({ title: `page-${page}` }));
await repository.save(pages.slice(0, 250));
await repository.insert(pages.slice(250));

/** An existing row keeps its id, and the new id becomes a gap. Only `returning` reports the stored id. */
async function view(values: Partial<Photo>): Promise<Photo> {
  const options = { conflictPaths: ["title"], returning: ["id", "title"] };
  const { raw } = await repository.upsert({ ...values, views: 1 }, options);
  return raw[0];
}

const upserted = [await view({ id: String(await photos.nextId()), title: "cover" }), await view({ title: "back" })];
for (const { title, id } of [single, ...pages, ...upserted]) console.log(`${title} ${id}`);
await db.destroy();
