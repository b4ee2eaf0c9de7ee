// node-postgres with its pool and pg-cursor. Usage: node_postgres.cjs HOST:PORT.

const assert = require("node:assert/strict");
const { Pool } = require("pg");
const Cursor = require("pg-cursor");

async function main() {
  const connectionString = `postgresql://test@${process.argv[2]}/alluvium`;
  const pool = new Pool({ connectionString, max: 2, statement_timeout: 30000 });
  await pool.query("CREATE STREAM orders (id INTEGER, item TEXT, at TIMESTAMPTZ, tags TEXT[])");
  const at = new Date("2024-07-01T12:00:00.123Z");
  const orders = [1, 2, 3, 4].map((id) => ({ id, item: `it's ${id}`, at, tags: ["a,b", null] }));
  const insert = "INSERT INTO orders VALUES ($1, $2, $3, $4)";
  await Promise.all(orders.map((order) => pool.query(insert, Object.values(order))));

  const select = "SELECT * FROM orders WHERE id = ANY($1) AND at <= $2 ORDER BY id LIMIT $3";
  assert.deepEqual((await pool.query(select, [[2, 3, 4], at, 2])).rows, orders.slice(1, 3));
  await assert.rejects(pool.query("SELECT * FROM nowhere WHERE id = $1", [1]), { code: "42P01" });

  const client = await pool.connect();
  const setting = await client.query("SELECT current_setting('statement_timeout') AS value");
  assert.equal(setting.rows[0].value, "30s");
  await assert.rejects(client.query(new Cursor("SELECT cost FROM orders")).read(1), {
    code: "42703",
  });
  const cursor = client.query(new Cursor("SELECT * FROM orders WHERE id > $1 ORDER BY id", [1]));
  assert.deepEqual(await cursor.read(2), orders.slice(1, 3));
  assert.deepEqual(await cursor.read(2), orders.slice(3));
  await cursor.close();
  client.release();
  await pool.end();
}

main().then(() => console.log("ok"));
