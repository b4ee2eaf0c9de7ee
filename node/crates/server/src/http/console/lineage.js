// Reads the sources, streams, tables, views and sinks, with their inputs and their condition.

import { rows } from "./api.js";
import { count, duration, quoted } from "./format.js";

const STATEMENTS = {
  partitions: "SELECT stream, partition, owner, state, end_offset, events FROM system.partitions",
  tables: `SELECT table_schema, table_name FROM information_schema.table_constraints
    WHERE constraint_type = 'PRIMARY KEY'`,
  views: "SHOW VIEWS",
  copies: `SELECT view, state, next_offset, lag_events, lag_ms, quarantined, last_error
    FROM system.views WHERE state <> 'parked: other nodes hold this partition'`,
  sources: "SELECT * FROM system.sources",
  sourceTables: "SELECT * FROM system.source_tables",
  sinks: "SELECT * FROM system.sinks",
};

// The streams in which the cluster keeps its own state, such as change logs.
const INTERNAL = /^(alluvium_(changes|sink|source)_[0-9a-f]+|sys_consumer_offsets)$/;

// The lag from which a view needs attention, as in the alert AlluviumDataflowLagging.
const LAG_MS_MAX = 60_000;

const total = (list, column) => list.reduce((sum, row) => sum + Number(row[column] ?? 0), 0);

// Returns items with an `id`, a `name`, a `kind`, the ids of their `inputs`, a `status` and their
// `problems`, each a cause and a remedy. Those that take events also have an `offset`.
export async function read(signal) {
  // A user may lack the privilege for some of the system tables.
  const permitted = (error) => (error.code === "42501" ? [] : Promise.reject(error));
  const system = Object.fromEntries(await Promise.all(Object.entries(STATEMENTS).map(
    async ([key, sql]) => [key, await rows(sql, signal).catch(permitted)])));
  const streams = new Set(system.partitions.map((partition) => partition.stream));
  return [
    ...system.sources.map((source) => connector("source", source, [])),
    ...[...streams].filter((name) => !INTERNAL.test(name)).map((name) => stream(name, system)),
    ...system.views.map((row) => view(row, system)),
    ...system.sinks.map((sink) => connector("sink", sink, [sink.local])),
  ];
}

function connector(kind, { name, state, lag_seconds: lag, last_error: error }, inputs) {
  const problems = [];
  if (state === "failing") problems.push([error, "It goes on once the cause is removed."]);
  if (state === "paused") {
    problems.push(["It is paused.", `Run RESUME ${kind.toUpperCase()} ${quoted(name)}.`]);
  }
  const status = state === "running" && lag >= 1 ? `${duration(1000 * lag)} behind` : state;
  return { id: `${kind} ${name}`, name, kind, inputs, status, problems };
}

function stream(name, system) {
  const partitions = system.partitions.filter((partition) => partition.stream === name);
  const replicated = system.sourceTables.filter((row) => row.table === name);
  const sources = new Set([
    ...replicated.map((row) => row.source),
    ...system.sources.filter((source) => source.local === name).map((source) => source.name),
  ]);
  const isTable = system.tables.some((row) =>
    [name, `public.${name}`].includes(`${row.table_schema}.${row.table_name}`));

  const problems = copyProblems(system.copies.filter((copy) => copy.view === name));
  if (partitions.some((partition) => !partition.owner)) {
    problems.push(["A partition has no owner, and takes no events.",
      "Bring back the nodes that the page Cluster shows as unreachable."]);
  }
  if (partitions.some((partition) => partition.state.startsWith("damaged"))) {
    problems.push(["A partition is damaged.", "Run alluvium status for the details."]);
  }
  for (const { reason } of replicated.filter((row) => row.state === "failing")) {
    problems.push([reason, "Its source goes on once the cause is removed."]);
  }
  return {
    id: name, name, problems,
    kind: isTable ? "table" : "stream",
    inputs: [...sources].map((source) => `source ${source}`),
    status: `${count(total(partitions, "events"))} ${isTable ? "writes" : "events"}`,
    offset: total(partitions, "end_offset"),
  };
}

function view({ name, materialized, reads }, system) {
  const item = { id: name, name, inputs: reads ? reads.split(", ") : [] };
  if (!materialized) return { ...item, kind: "plain view", status: "at each read", problems: [] };

  const copies = system.copies.filter((copy) => copy.view === name);
  const offset = total(copies, "next_offset");
  return { ...item, kind: "view", status: freshness(copies), problems: copyProblems(copies),
    offset: offset || undefined };
}

function freshness(copies) {
  if (copies.length === 0) return "on other nodes";
  if (copies.some((copy) => copy.state.startsWith("parked"))) return "parked";
  if (copies.some((copy) => copy.state === "building")) return "building";
  if (total(copies, "lag_events") === 0) return "no lag";
  return `${duration(Math.max(...copies.map((copy) => copy.lag_ms)))} behind`;
}

function copyProblems(copies) {
  const problems = [];
  const parked = copies.find((copy) => copy.state.startsWith("parked"));
  if (parked) {
    problems.push([parked.last_error ?? parked.state, "Remove the cause and run RESUME VIEW. If an "
      + "event is the cause, replace the view WITH (on_error = 'quarantine')."]);
  } else if (copies.some((copy) => copy.state === "serving" && copy.lag_ms > LAG_MS_MAX)) {
    problems.push([`It is ${count(total(copies, "lag_events"))} events behind.`,
      "EXPLAIN VIEW marks its costly operators."]);
  }
  const quarantined = total(copies, "quarantined");
  if (quarantined > 0) {
    problems.push([`It has left out events on which it failed: ${count(quarantined)}.`,
      "system.quarantine has the reasons."]);
  }
  return problems;
}
