// Tests of the TypeScript package, on the three nodes that test_typescript.py has started.

import assert from "node:assert/strict";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";

import { Client } from "../../../proto/typescript/dist/index.js";

const NODES = JSON.parse(process.env.NODES);
const URLS = NODES.map((node) => node.url);
const db = new Client(URLS);

const rows = async (sql, ...parameters) => (await db.query(sql, parameters)).rows;
const sorted = (list) => list.map((row) => JSON.stringify(row)).sort();
const deadline = () => AbortSignal.timeout(90_000);

/** Reads a live query until it has the rows of a query. */
async function reaches(live, sql) {
  const expected = sorted(await rows(sql));
  let found;
  while (!isDeepStrictEqual(found, expected)) {
    const { done, value } = await live.next();
    if (done) assert.deepEqual(found, expected, sql);
    found = sorted(value.rows);
  }
}

/** Returns a client that loses every other successful response, beginning with the first. */
function lossyClient() {
  let responses = 0;
  const lossy = async (...request) => {
    const response = await fetch(...request);
    if (!response.ok || responses++ % 2 === 1) return response;
    await response.text();
    throw new TypeError("the response was lost");
  };
  return new Client(URLS, { fetch: lossy });
}

test("values keep their digits and their text", async () => {
  await db.query(`CREATE STREAM kinds (
    big BIGINT, exact NUMERIC(30, 10), short NUMERIC(30, 20), real FLOAT8, words TEXT, bytes BYTEA,
    at TIMESTAMPTZ, list INT[], nothing INT)`);
  const sent = {
    big: -9007199254740993n,
    exact: "12345678901234567890.0123456789",
    short: 1.5,
    real: 0.1 + 0.2,
    words: `'; -- é \\" 9007199254740993 \n\n \\`,
    bytes: Buffer.from([0, 255]),
    at: new Date(0),
    list: [1, null],
    nothing: null,
  };
  await db.producer("kinds").send([sent]);
  await rows("INSERT INTO kinds VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)", ...Object.values(sent));
  const read = { ...sent, big: "-9007199254740993", bytes: "\\x00ff", at: "1970-01-01T00:00:00Z" };
  assert.deepEqual(await rows("SELECT * FROM kinds"), [read, read]);
});

test("errors have their SQLSTATE", async () => {
  assert.throws(() => new Client("127.0.0.1:7402"), /such as http/);
  await assert.rejects(db.query("SELECT * FROM missing"), { code: "42P01", position: 15 });
  await assert.rejects(db.live("missing").next(), { code: "42P01" });
  const signal = AbortSignal.abort();
  await assert.rejects(db.query("SELECT 1", [], { signal }), { name: "AbortError" });
  const proxy = async () => new Response("Bad Gateway", { status: 502 });
  const cutOff = new Client(URLS, { fetch: proxy, retryMs: 100 });
  await assert.rejects(cutOff.query("SELECT 1"), { code: "08006" });
  await assert.rejects(cutOff.live("any").next(), { code: "08006" });
});

test("a transaction takes effect as a whole", async () => {
  await db.query("CREATE TABLE seats (id INT PRIMARY KEY)");
  const take = (id) => ({ sql: "INSERT INTO seats VALUES ($1)", parameters: [id] });
  assert.equal((await db.transaction([take(1), take(2)]))[1].tag, "INSERT 0 1");
  await assert.rejects(db.transaction([take(3), take(1)]), { code: "23505", statement: 1 });
  assert.deepEqual(await rows("SELECT id FROM seats ORDER BY id"), [{ id: 1 }, { id: 2 }]);
});

test("a lost response repeats a read or a batch, but no other write", async () => {
  await db.query("CREATE STREAM once (n INT)");
  await assert.rejects(lossyClient().query("INSERT INTO once VALUES (0)"), { code: "08006" });
  const producer = lossyClient().producer("once");
  const acks = await Promise.all([1, 2, 3].map((n) => producer.send([{ n }])));
  assert.deepEqual(acks.map((ack) => ack.duplicate), [true, true, true]);
  const stored = await lossyClient().query("SELECT n FROM once ORDER BY _offset");
  assert.deepEqual(stored.rows.map((row) => row.n), [0, 1, 2, 3]);
});

test("a named producer continues after a restart and after a bad batch", async () => {
  await db.query("CREATE STREAM named (n INT)");
  let producer;
  for (const end of [40, 42]) {
    producer = db.producer("named", { name: "loader" });
    for (let n = 0; n < end; n++) await producer.send([{ n }]);
  }
  await producer.send([]);
  await assert.rejects(producer.send([{ n: "many" }]), { code: "22023" });
  await assert.rejects(producer.send([{ n: 99 }]), { code: "22023" });
  await db.producer("named", producer).send([{ n: 42 }]);
  const stored = await rows("SELECT n FROM named ORDER BY _offset");
  assert.deepEqual(stored.map((row) => row.n), [...Array(43).keys()]);
});

test("a live query follows groups, copies of rows, and a replaced view", async () => {
  await db.query("CREATE STREAM words (word TEXT)");
  const views = {
    counted: "SELECT word, count(*) AS n FROM words GROUP BY word HAVING count(*) < 3",
    total: "SELECT count(*) AS n FROM words",
    first_three: "SELECT word FROM words ORDER BY word LIMIT 3",
    different: "SELECT DISTINCT word FROM words",
  };
  const followed = new Map();
  for (const [name, sql] of Object.entries(views)) {
    await db.query(`CREATE MATERIALIZED VIEW ${name} AS ${sql}`);
    followed.set(name, db.live(name, { signal: deadline() }));
  }
  for (const values of ["('c'), ('c')", "('a'), ('b'), ('c')"]) {
    await db.query(`INSERT INTO words VALUES ${values}`);
    for (const [name, live] of followed) await reaches(live, views[name]);
  }
  const replacement = "SELECT upper(word) AS word, count(*) AS n FROM words GROUP BY 1";
  await db.query(`CREATE OR REPLACE MATERIALIZED VIEW counted AS ${replacement}`);
  await reaches(followed.get("counted"), replacement);
  for (const live of followed.values()) await live.return();
});

test("a condition takes parameters, and a saved frontier resumes", async () => {
  await db.query("CREATE TABLE tasks (id BIGINT PRIMARY KEY, owner TEXT)");
  await db.query("INSERT INTO tasks VALUES (1, 'o''neil'), (2, 'bob')");
  const options = { where: "owner = $1 AND id < $2", parameters: ["o'neil", 9n] };
  const stop = new AbortController();
  const live = db.live("tasks", { ...options, signal: stop.signal });
  const { value: first } = await live.next();
  assert.deepEqual(first.rows, [{ id: 1, owner: "o'neil" }]);
  const waiting = live.next();
  stop.abort();
  assert.ok((await waiting).done);

  await db.query("UPDATE tasks SET owner = 'bob'");
  const resumed = new Client(URLS[1]).subscribe("tasks", { ...options, after: first.frontier });
  for await (const { changes, isSnapshot } of resumed) {
    assert.ok(!isSnapshot);
    if (changes.length === 0) continue;
    assert.deepEqual(changes, [{ type: "remove", row: first.rows[0] }]);
    break;
  }
});

test("a response may break at any byte", async () => {
  const words = ["é", "1234567890123456789", "\n\n", "😀"];
  const head = 'event: columns\ndata: {"columns":[{"name":"_change"},{"name":"w","key":true}]}\n\n';
  // Every second event has a frontier, which is the number of words so far.
  const events = words.map((w, index) => {
    const data = JSON.stringify({ rows: [{ _change: "upsert", w }] });
    return `:\n\nevent: changes\ndata: ${data}\n${index % 2 ? `id: ${index + 1}\n` : ""}\n`;
  });
  const bytesFrom = (from) => Buffer.from(head + events.slice(Number(from) || 0).join(""));

  const breakAt = async (end) => {
    const ends = [end];
    const respond = async (url) => {
      const bytes = bytesFrom(new URL(url).searchParams.get("from")).subarray(0, ends.pop());
      const start = (stream) => {
        for (let at = 0; at < bytes.length; at += 3) stream.enqueue(bytes.subarray(at, at + 3));
        stream.close();
      };
      return new Response(new ReadableStream({ start }));
    };
    for await (const result of new Client(URLS, { fetch: respond }).live("any")) {
      assert.deepEqual(result.rows.map((row) => row.w), words.slice(0, Number(result.frontier)));
      if (result.rows.length === words.length) break;
    }
  };
  await Promise.all([...bytesFrom(0).keys()].map(breakAt));
});

test("a producer and a live query outlast their node", async () => {
  await db.query("CREATE STREAM numbers (n INT) PARTITION BY (n) WITH (partitions = 3)");
  const sql = "SELECT n FROM numbers WHERE n % 2 = 0";
  await db.query(`CREATE MATERIALIZED VIEW even AS ${sql}`);
  const subscriptions = [];
  const recording = (url, init) => {
    if (url.includes("/changes")) subscriptions.push(new URL(url));
    return fetch(url, init);
  };
  const client = new Client(URLS, { fetch: recording });
  const live = client.live("even", { signal: deadline() });
  await reaches(live, sql);
  const { origin } = subscriptions.splice(0).at(-1);

  const producer = client.producer("numbers");
  const batch = (first) => Array.from({ length: 10 }, (_, n) => ({ n: first + n }));
  const acks = Array.from({ length: 30 }, (_, index) => producer.send(batch(10 * index)));
  await acks[10];
  process.kill(NODES.find((node) => node.url === origin).pid, "SIGKILL");
  await Promise.all(acks);

  const counts = await rows("SELECT count(*) AS stored, count(DISTINCT n) AS sent FROM numbers");
  assert.deepEqual(counts, [{ stored: 300, sent: 300 }]);
  await reaches(live, sql);
  await live.return();
  const starts = subscriptions.map((url) => url.searchParams.get("from"));
  assert.ok(starts.length > 0 && !starts.includes("snapshot"), String(starts));
});
