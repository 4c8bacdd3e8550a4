// Stores photos with Prisma, and prints the title and id of each row that it wrote.
//
// It needs the sequence `photos`, and the table of schema.sql in the PostgreSQL database at DATABASE_URL.
// Run `prisma generate` first.

import { PrismaPg } from "@prisma/adapter-pg";
import { Client } from "highwater-client";

import { PrismaClient } from "./generated/client.js";

const photos = new Client().sequence("photos");
const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });

const single = await prisma.photo.create({ data: { id: await photos.nextId(), title: "cover" } });

const titles = Array.from({ length: 500 }, (_, page) => `page-${page}`);
const ids = await photos.nextIds(titles.length);
const bulk = await prisma.photo.createManyAndReturn({ data: titles.map((title, i) => ({ id: ids[i]!, title })) });

/** An existing row keeps its id, and the new id becomes a gap. */
async function view(title: string): Promise<{ id: bigint; title: string }> {
  const create = { id: await photos.nextId(), title, views: 1 };
  return prisma.photo.upsert({ where: { title }, create, update: { views: 1 } });
}

for (const { title, id } of [single, ...bulk, await view("cover"), await view("back")]) console.log(`${title} ${id}`);
await prisma.$disconnect();
