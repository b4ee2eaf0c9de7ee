// postgres.js, which describes each statement before it binds. Usage: postgres_js.cjs HOST:PORT.

const assert = require("node:assert/strict");

async function main() {
  // The package is an ES module, and `import` alone would not search NODE_PATH.
  const { default: postgres } = await import(require.resolve("postgres"));
  const sql = postgres(`postgresql://test@${process.argv[2]}/alluvium`, { max: 2, onnotice() {} });
  await sql`CREATE STREAM visits (id INTEGER, page TEXT, at TIMESTAMPTZ, scores INTEGER[])`;
  const at = new Date("2024-07-01T12:00:00.123Z");
  const visits = [1, 2, 3, 4].map((id) => ({ id, page: `/${id}`, at, scores: [id, 7] }));
  await sql`INSERT INTO visits ${sql(visits)}`;

  const found = await sql`SELECT * FROM visits WHERE id = ANY(${[2, 3]}) ORDER BY id LIMIT ${1}`;
  assert.deepEqual([...found], [visits[1]]);
  await assert.rejects(sql`SELECT * FROM nowhere WHERE id = ${1}`, { code: "42P01" });

  const sizes = [];
  for await (const rows of sql`SELECT id FROM visits WHERE id > ${1}`.cursor(2)) {
    sizes.push(rows.length);
  }
  assert.deepEqual(sizes, [2, 1]);

  await sql.begin("read only", async (sql) => {
    const write = sql.savepoint((sql) => sql`INSERT INTO visits (id) VALUES (${5})`);
    await assert.rejects(write, { code: "25006" });
    assert.equal((await sql`SELECT id FROM visits`).length, 4);
  });
  await sql.end();
}

main().then(() => console.log("ok"));
