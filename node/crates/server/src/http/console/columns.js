// The columns of one stream or view, its number of rows, and the operators of a view.

import { MARK, ask, rows } from "./api.js";
import { fill, h, queryLink, section, table } from "./dom.js";
import { count, tableName, value } from "./format.js";
import * as operators from "./operators.js";

export async function show(body, signal, name) {
  const back = h("a", { href: "#tables" }, "All streams and views");
  const content = h("div", {}, h("p", { class: "wait" }, "Loading …"));
  const size = h("span", { id: "row-count" }, "Counting rows …");
  const graph = h("div");
  fill(body, h("p", { class: "row" }, back, queryLink(name)), content, graph);
  try {
    const described = await ask(`${MARK}DESCRIBE ${tableName(name)}`, { signal });
    fill(content, section(name, size, columnTable(described)));
  } catch (error) {
    fill(content, h("div", { role: "alert" }, h("p", { class: "trouble" }, error.message)));
    return;
  }
  try {
    const views = await rows("SELECT view FROM system.views", signal);
    if (views.some(({ view }) => view === name)) operators.show(graph, signal, name);
    const [{ n }] = await rows(`SELECT count(*) AS n FROM ${tableName(name)}`, signal);
    fill(size, `${count(n)} ${n === 1 ? "row" : "rows"}`);
  } catch (error) {
    fill(size, `Cannot count the rows: ${error.message}`);
  }
}

// Shows the result of DESCRIBE, without the properties that no column has.
function columnTable(described) {
  const isUsed = ({ name }) => described.rows.some((row) => (row[name] ?? "") !== "");
  const properties = described.columns.filter(isUsed).map(({ name }) => ({
    name: name[0].toUpperCase() + name.slice(1).replaceAll("_", " "),
    cell: (row) => value(row[name] ?? "–"),
  }));
  return table("Columns", properties, described.rows);
}
