// The sources and sinks, with their position, lag and last error.

import { MARK, ask, poll, rows } from "./api.js";
import { badge, empty, fill, h, refill, section, table } from "./dom.js";
import { duration } from "./format.js";

const COLUMNS = "name, local, server, remote, node, state, position, lag_seconds, last_error";
const LINKS = `SELECT 'source' AS kind, ${COLUMNS} FROM system.sources
  UNION ALL SELECT 'sink', ${COLUMNS} FROM system.sinks ORDER BY name`;

const TONES = { running: "good", copying: "warn", paused: "warn", failing: "bad" };

const KINDS = [
  ["source", "Sources", "A source keeps a table equal to one in PostgreSQL, or loads new files.",
    "CREATE SOURCE prices FROM shop.prices INTO prices"],
  ["sink", "Sinks", "A sink writes a view to PostgreSQL, or a stream to Parquet files.",
    "CREATE SINK archive FROM events INTO 's3://lake/events/'"],
];

/**
 * Fills the page, and keeps it current until `signal` aborts.
 * @param {HTMLElement} body
 * @param {AbortSignal} signal
 */
export function show(body, signal) {
  const said = h("p", { class: "note", role: "status" });
  const list = h("div", {}, h("p", { class: "wait" }, "Loading …"));
  fill(body, said, list);
  const toggle = async ({ kind, name, state }) => {
    const verb = state === "paused" ? "RESUME" : "PAUSE";
    try {
      await ask(`${MARK}${verb} ${kind} "${name.replaceAll('"', '""')}"`);
      fill(said, `The ${kind} ${name} was ${verb.toLowerCase()}d`);
    } catch (error) {
      fill(said, error.message);
    }
  };
  poll(signal, 1000, async () => {
    try {
      const links = await rows(LINKS, signal);
      refill(list, links, () => h("div", {}, ...KINDS.map((kind) => listed(kind, links, toggle))));
    } catch (error) {
      if (error.name !== "AbortError") fill(said, error.message);
      throw error;
    }
  });
}

function listed([kind, title, help, example], links, toggle) {
  const own = links.filter((link) => link.kind === kind);
  if (own.length === 0) return section(title, null, empty(`No ${kind}s`, help, example));
  const remote = (row) => row.server ? `${row.remote} on ${row.server}` : row.remote;
  const local = (row) => row.local;
  const [from, to] = kind === "source" ? [remote, local] : [local, remote];
  const action = (row) => h("button", {
    type: "button",
    "data-focus": `${kind} ${row.name}`,
    onclick: () => toggle(row),
  }, row.state === "paused" ? "Resume" : "Pause");
  return section(title, null, table(title, [
    { name: "Name", class: "lead", cell: (row) => row.name },
    { name: "From", class: "mono", cell: from },
    { name: "Into", class: "mono", cell: to },
    { name: "State", cell: (row) => badge(row.state, TONES[row.state]) },
    { name: "Node", cell: (row) => row.node ? `n${row.node}` : "–" },
    { name: "Position", class: "mono", cell: (row) => row.position || "–" },
    { name: "Lag", number: true, cell: (row) => duration(1000 * row.lag_seconds) },
    { name: "Last error", class: "statement", cell: (row) =>
      h("code", { title: row.last_error ?? "" }, row.last_error ?? "–") },
    { name: "", class: "actions", cell: action },
  ], own));
}
