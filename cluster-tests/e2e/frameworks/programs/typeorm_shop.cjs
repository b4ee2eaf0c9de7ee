// TypeORM generates and runs a migration for each of two versions of an entity, and uses it.

const assert = require("node:assert/strict");
const { DataSource, EntitySchema } = require("typeorm");

const FIRST = {
  id: { type: "int", primary: true, generated: true },
  name: { type: "varchar", length: 30, unique: true },
  kind: { type: "text", default: "tool", comment: "a shelf" },
  details: { type: "jsonb", nullable: true },
  createdAt: { type: "timestamp", createDate: true },
};

async function migrate(name, columns) {
  const item = new EntitySchema({ name: "Item", columns, indices: [{ columns: ["kind"] }] });
  const db = new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities: [item] });
  await db.initialize();
  const differences = async () => (await db.driver.createSchemaBuilder().log()).upQueries;
  const statements = await differences();
  const up = async (runner) => {
    for (const { query, parameters } of statements) await runner.query(query, parameters);
  };
  db.migrations.push({ name, up });
  assert.equal((await db.runMigrations()).length, 1);
  assert.deepEqual(await differences(), []);
  return db;
}

async function main() {
  await (await migrate("First1700000000001", FIRST)).destroy();
  const db = await migrate("Second1700000000002", { ...FIRST, stock: { type: "int", default: 0 } });
  await db.query(`CREATE MATERIALIZED VIEW totals AS
    SELECT kind, sum(stock) AS total FROM item GROUP BY 1`);
  await db.transaction(async (manager) => {
    await manager.save("Item", { name: "saw", stock: 2, details: { teeth: 40 } });
    const axe = await manager.save("Item", { name: "axe" });
    await manager.save("Item", { ...axe, stock: 3 });
  });
  const duplicate = db.transaction(async (manager) => {
    await manager.update("Item", 1, { stock: 100 });
    await manager.insert("Item", { name: "saw" });
  });
  await assert.rejects(duplicate, { code: "23505" });
  assert.deepEqual((await db.manager.findOneBy("Item", { id: 1 })).details, { teeth: 40 });
  assert.deepEqual(await db.query("SELECT * FROM totals"), [{ kind: "tool", total: "5" }]);
  await db.destroy();
}

main();
