// drizzle-kit migrates to a first schema and pushes a second, and Drizzle uses that.

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { eq } = require("drizzle-orm");
const { drizzle } = require("drizzle-orm/node-postgres");
const pg = require("drizzle-orm/pg-core");

function writeSchema(more) {
  const source = `const pg = require("drizzle-orm/pg-core");
    exports.items = pg.pgTable("items", {
      id: pg.serial().primaryKey(),
      name: pg.varchar({ length: 30 }).notNull().unique(),
      kind: pg.text().default("tool"),
      details: pg.jsonb(),
      created: pg.timestamp().defaultNow(),
      ${more}
    }, (table) => [pg.index("by_kind").on(table.kind)]);`;
  fs.writeFileSync("schema.cjs", source);
}

function kit(command) {
  return execFileSync("node_modules/.bin/drizzle-kit", [command], { encoding: "utf8" });
}

async function main() {
  const url = process.env.DATABASE_URL;
  const config = { dialect: "postgresql", schema: "schema.cjs", dbCredentials: { url } };
  fs.writeFileSync("drizzle.config.json", JSON.stringify(config));
  fs.symlinkSync(process.env.NODE_PATH, "node_modules");
  writeSchema("");
  kit("generate");
  kit("migrate");
  writeSchema("stock: pg.integer().notNull().default(0)");
  assert.match(kit("push"), /Changes applied/);
  assert.match(kit("push"), /No changes detected/);

  const { items } = require(path.resolve("schema.cjs"));
  const db = drizzle(url);
  await db.execute(`CREATE MATERIALIZED VIEW totals AS
    SELECT kind, sum(stock) AS total FROM items GROUP BY 1`);
  await db.transaction(async (tx) => {
    await tx.insert(items).values({ name: "saw", stock: 2, details: { teeth: 40 } });
    const [axe] = await tx.insert(items).values({ name: "axe" }).returning();
    await tx.update(items).set({ stock: 3 }).where(eq(items.id, axe.id));
  });
  const undone = db.transaction(async (tx) => {
    await tx.update(items).set({ stock: 100 });
    tx.rollback();
  });
  await assert.rejects(undone, /Rollback/);
  const [saw] = await db.select().from(items).where(eq(items.id, 1));
  assert.deepEqual(saw.details, { teeth: 40 });
  const columns = { kind: pg.text(), total: pg.bigint({ mode: "number" }) };
  const totals = pg.pgMaterializedView("totals", columns).existing();
  assert.deepEqual(await db.select().from(totals), [{ kind: "tool", total: 5 }]);
  await db.$client.end();
}

main();
