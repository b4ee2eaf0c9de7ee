// Sequelize creates a model's table, alters it to match a second model, and uses that.

const assert = require("node:assert/strict");
const { Sequelize, DataTypes, UniqueConstraintError } = require("sequelize");

async function main() {
  const db = new Sequelize(process.env.DATABASE_URL);
  const first = {
    name: { type: DataTypes.STRING(30), allowNull: false, unique: true },
    kind: { type: DataTypes.TEXT, comment: "a shelf" },
    details: DataTypes.JSONB,
  };
  const options = { indexes: [{ fields: ["kind"] }] };
  await db.define("Item", first, options).sync();
  const stock = { type: DataTypes.INTEGER, allowNull: false, defaultValue: 0 };
  const Item = db.define("Item", { ...first, stock }, options);
  await db.sync({ alter: true });
  const columns = await db.getQueryInterface().describeTable("Items");
  assert.equal(columns.id.primaryKey, true);
  assert.equal(columns.name.type, "CHARACTER VARYING(30)");
  assert.equal(columns.kind.comment, "a shelf");

  await db.query(`CREATE MATERIALIZED VIEW totals AS
    SELECT kind, sum(stock) AS total FROM "Items" GROUP BY 1`);
  await db.transaction(async (transaction) => {
    const saw = { name: "saw", kind: "tool", stock: 2, details: { teeth: 40 } };
    await Item.create(saw, { transaction });
    const axe = await Item.create({ name: "axe", kind: "tool" }, { transaction });
    await axe.increment({ stock: 3 }, { transaction });
  });
  const duplicate = db.transaction(async (transaction) => {
    await Item.update({ stock: 100 }, { where: {}, transaction });
    await Item.create({ name: "saw" }, { transaction });
  });
  await assert.rejects(duplicate, UniqueConstraintError);
  assert.deepEqual((await Item.findByPk(1)).details, { teeth: 40 });
  const [totals] = await db.query("SELECT * FROM totals");
  assert.deepEqual(totals, [{ kind: "tool", total: "5" }]);
  await db.close();
}

main();
