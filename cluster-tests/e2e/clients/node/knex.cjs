// Knex, which parses the server's version when it connects. Usage: knex.cjs HOST:PORT.

const assert = require("node:assert/strict");
const knex = require("knex");

async function main() {
  const connection = `postgresql://test@${process.argv[2]}/alluvium`;
  const db = knex({ client: "pg", connection, searchPath: ["public"], pool: { min: 0, max: 2 } });
  await db.raw("CREATE STREAM sales (id INTEGER, shop TEXT, amount NUMERIC(10, 2))");
  const sales = [1, 2, 3].map((id) => ({ id, shop: id < 3 ? "a" : "b", amount: `${id}.50` }));
  await db("sales").insert(sales);

  const page = db("sales").whereIn("id", [1, 2, 3]).orderBy("id").limit(1).offset(1);
  assert.deepEqual(await page, [sales[1]]);
  const total = db("sales").where({ shop: "a" }).sum({ total: "amount" }).first();
  assert.deepEqual(await total, { total: "4.00" });
  assert.equal(await db.schema.hasTable("sales"), true);
  await assert.rejects(db("nowhere").where({ id: 1 }), { code: "42P01" });

  await db.transaction(async (outer) => {
    await assert.rejects(outer.transaction((inner) => inner("nowhere")));
    assert.deepEqual(await outer("sales").where("id", ">", 2), [sales[2]]);
  });
  await db.destroy();
}

main().then(() => console.log("ok"));
