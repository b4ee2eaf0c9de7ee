// The statements that run in the cluster, whichever door they came in by, and an end to them.

import { MARK, ask, poll, rows } from "./api.js";
import { badge, empty, fill, h, refill, section, table } from "./dom.js";
import { count, duration } from "./format.js";

const QUERIES = `SELECT * FROM system.queries WHERE statement NOT LIKE '${MARK}%'
  ORDER BY elapsed_ms DESC`;

const DOORS = { grpc: "gRPC", flight: "Flight SQL", postgres: "PostgreSQL", http: "HTTP" };

export function show(body, signal) {
  const said = h("p", { class: "note", role: "status" });
  const list = h("div", {}, h("p", { class: "wait" }, "Loading …"));
  fill(body, said, list);
  const cancel = async (row) => {
    fill(said, `Cancelling query ${row.id} …`);
    try {
      await ask(`${MARK}KILL QUERY '${String(row.id).replaceAll("'", "''")}'`);
      fill(said, `Query ${row.id} was cancelled`);
    } catch (error) {
      fill(said, error.message);
    }
  };
  poll(signal, 1000, async () => {
    try {
      const running = await rows(QUERIES, signal);
      refill(list, running, () => showQueries(running, cancel));
    } catch (error) {
      if (error.name !== "AbortError") fill(said, error.message);
      throw error;
    }
  });
}

function showQueries(running, cancel) {
  if (running.length === 0) {
    const text = "Statements running on any node are listed here, for every "
      + "protocol: gRPC, Flight SQL, PostgreSQL and HTTP. Try a slow one:";
    const sql = "SELECT count(*) FROM generate_series(1, 3000000) AS a(x), "
      + "generate_series(1, 1000) AS b(y) WHERE (x * y) % 7 = 3";
    return section("Running queries", null, empty("No running queries", text, sql));
  }
  return section("Running queries", `${running.length} running`, table("Running queries", [
    { name: "Statement", class: "statement lead", cell: (row) =>
      h("code", { title: row.statement }, row.statement) },
    { name: "State", cell: (row) => badge(row.state, row.state === "stopping" ? "warn" : "good") },
    { name: "Elapsed", number: true, cell: (row) => duration(row.elapsed_ms) },
    { name: "Rows", number: true, title: "Rows returned so far", cell: (row) => count(row.rows) },
    { name: "Protocol", cell: (row) => DOORS[row.door] ?? row.door },
    { name: "Client", class: "mono", cell: (row) => row.client ?? "–" },
    { name: "ID", class: "mono", cell: (row) => row.id },
    { name: "", class: "actions", cell: (row) => h("button", { type: "button", class: "danger",
      "data-focus": `cancel ${row.id}`, onclick: () => cancel(row) }, "Cancel") },
  ], running));
}
