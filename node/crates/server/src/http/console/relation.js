// One stream, table or view of the overview: some rows, its definition and its operators.

import { MARK, ask, rows } from "./api.js";
import { fill, h, queryLink, section, table } from "./dom.js";
import { isNumber, tableName, value } from "./format.js";
import * as operators from "./operators.js";

const ROWS_MAX = 10;

export function show(body, signal, name) {
  const graph = h("div");
  fill(body,
    h("p", { class: "row" }, h("a", { href: "#overview" }, "The whole graph"), queryLink(name),
      h("a", { href: `#tables?${encodeURIComponent(name)}` }, "Columns")),
    section(name, `Up to ${ROWS_MAX} rows`, awaited(sample(name, signal))),
    section("Definition", null, awaited(definition(name, signal, graph))),
    graph);
}

// Returns an element that gets the content of a promise, or its error.
function awaited(promise) {
  const element = h("div", {}, h("p", { class: "wait" }, "Loading …"));
  promise.catch((error) => h("p", { class: "trouble" }, error.message))
    .then((content) => fill(element, content));
  return element;
}

async function sample(name, signal) {
  const result = await ask(`${MARK}SELECT * FROM ${tableName(name)} LIMIT ${ROWS_MAX}`, { signal });
  return table("Rows", result.columns.map((column) =>
    ({ name: column.name, number: isNumber(column), cell: (row) => value(row[column.name]) })),
  result.rows);
}

// Returns the statement that creates the relation. Draws a view's operators into `graph`.
async function definition(name, signal, graph) {
  const view = (await rows("SHOW VIEWS", signal)).find((row) => row.name === name);
  if (view?.materialized) operators.show(graph, signal, name);
  const kind = view ? "VIEW" : "STREAM";
  const [{ statement }] = await rows(`SHOW CREATE ${kind} ${tableName(name)}`, signal);
  return h("pre", { class: "code" }, statement);
}
