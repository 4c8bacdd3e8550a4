// Prints the ids that 4 tasks take through an ORM's pool. Every second id is taken in a transaction.
//
// Usage: frameworks.cjs sequelize-postgres|sequelize-mysql|typeorm-postgres|typeorm-mysql PORT

const [library, database] = process.argv[2].split("-");
const url = `${database}://app@127.0.0.1:${process.argv[3]}/ids`;
const NEXTVAL = "SELECT nextval('orders') AS id";
const TICKET = "REPLACE INTO orders (stub) VALUES ('a')";

const libraries = {
  async sequelize() {
    const { QueryTypes, Sequelize } = require("sequelize");
    const orm = new Sequelize(url, { logging: false });
    await orm.authenticate();
    const take = async (transaction) =>
      database === "postgres"
        ? (await orm.query(NEXTVAL, { transaction, type: QueryTypes.SELECT }))[0].id
        : (await orm.query(TICKET, { transaction, type: QueryTypes.INSERT }))[0];
    return { alone: () => take(), inTransaction: () => orm.transaction(take), close: () => orm.close() };
  },

  async typeorm() {
    const { DataSource } = require("typeorm");
    const orm = await new DataSource({ type: database, url }).initialize();
    const take = async (manager) =>
      database === "postgres" ? (await manager.query(NEXTVAL))[0].id : (await manager.query(TICKET)).insertId;
    return { alone: () => take(orm), inTransaction: () => orm.transaction(take), close: () => orm.destroy() };
  },
};

libraries[library]().then(async ({ alone, inTransaction, close }) => {
  const work = async () => {
    for (let round = 0; round < 25; round++) {
      console.log(`${await alone()}\n${await inTransaction()}`);
    }
  };
  await Promise.all(Array.from({ length: 4 }, work));
  await close();
});
