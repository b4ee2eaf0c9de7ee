// The cluster map: nodes, which of them hold and own which partitions, and what moves.

import { poll, rows } from "./api.js";
import { badge, empty, fill, h, refill, section, table } from "./dom.js";
import { bytes, count } from "./format.js";

const NODES = "SELECT * FROM system.nodes ORDER BY node";
const PARTITIONS = `SELECT stream, partition, owner, term, state, replicas, lag, start_offset,
  end_offset, tail_bytes + segment_bytes AS bytes FROM system.partitions
  ORDER BY stream, partition`;
const MOVES = "SELECT * FROM system.moves ORDER BY stream, partition";

// Partitions that the table lists; the map has all of them.
const LISTED_MAX = 300;

export const EXAMPLE = `CREATE STREAM rides (
  ride_id BIGINT NOT NULL,
  segment TEXT NOT NULL,
  rider TEXT NOT NULL,
  elapsed_s DOUBLE PRECISION NOT NULL,
  started_at TIMESTAMPTZ NOT NULL
) PARTITION BY (segment)
  WITH (event_time = 'started_at', partitions = 4)`;

export function show(body, signal) {
  const trouble = h("div", { role: "alert" });
  const nodes = h("div", {}, h("p", { class: "wait" }, "Loading …"));
  const map = h("div");
  const list = h("div");
  fill(body, trouble, nodes, map, list);
  poll(signal, 2000, async () => {
    try {
      const [listed, partitions, moves] =
        await Promise.all([NODES, PARTITIONS, MOVES].map((sql) => rows(sql, signal)));
      const members = withDistinctNames(listed);
      fill(trouble);
      refill(nodes, members, () => showNodes(members));
      refill(map, [members, partitions, moves], () => showMap(members, partitions, moves));
      refill(list, [members, partitions], () => showList(members, partitions));
    } catch (error) {
      if (error.name !== "AbortError") fill(trouble, h("p", { class: "trouble" }, error.message));
      throw error;
    }
  });
}

// Adds its number to each node that shares its name, as those with the default name do.
function withDistinctNames(members) {
  const isShared = ({ name }) => members.filter((other) => other.name === name).length > 1;
  return members.map((member) =>
    (isShared(member) ? { ...member, name: `${member.name} (n${member.node})` } : member));
}

const ids = (text) => (text ?? "").split(",").map((id) => Number(id)).filter((id) => id !== 0);

function nameOf(members, id) {
  return members.find((member) => member.node === id)?.name ?? (id ? `node ${id}` : "none");
}

function nodeState(node) {
  if (!node.alive) return badge("unreachable", "bad");
  return badge(node.state, node.state === "active" ? "good" : "warn");
}

function showNodes(members) {
  const cards = members.map((node) => h("article", { class: "node" },
    h("div", { class: "node-head" },
      h("span", { class: `dot ${node.alive ? "good" : "bad"}` }),
      h("h3", {}, node.name || `node ${node.node}`), nodeState(node)),
    h("dl", {},
      h("dt", {}, "Owns"), h("dd", {}, `${count(node.owned)} of ${count(node.replicas)} replicas`),
      h("dt", {}, "Locality"), h("dd", {}, node.locality || "not set"),
      h("dt", {}, "gRPC, SQL"), h("dd", { class: "mono" }, node.client),
      h("dt", {}, "PostgreSQL"), h("dd", { class: "mono" }, node.pg),
      h("dt", {}, "HTTP"), h("dd", { class: "mono" }, node.http)),
    node.leads_meta && h("p", { class: "note" }, "Leads the meta group")));
  const alive = members.filter((node) => node.alive).length;
  return section("Nodes", `${alive} of ${members.length} live`,
    h("div", { class: "nodes" }, cards));
}

function showMap(members, partitions, moves) {
  if (partitions.length === 0) {
    const text = "Events are stored in streams, which are split into partitions. Create one:";
    return section("Partitions", null, empty("No streams yet", text, EXAMPLE));
  }
  const moving = new Map(moves.map((move) => [`${move.stream}/${move.partition}`, move]));
  const streams = [...new Set(partitions.map((partition) => partition.stream))];
  const columns = [{ name: "Stream", cell: (stream) => h("strong", {}, stream) },
    ...members.map((node) => ({
      name: node.name || `node ${node.node}`,
      cell: (stream) => h("div", { class: "chips" }, partitions
        .filter((partition) => partition.stream === stream)
        .map((partition) => chip(partition, node, moving.get(`${stream}/${partition.partition}`)))),
    }))];
  return section("Partition placement", movesNote(moves),
    table("Partition placement", columns, streams),
    h("ul", { class: "legend" },
      h("li", {}, h("span", { class: "chip owner" }, "0"), "owner"),
      h("li", {}, h("span", { class: "chip replica" }, "0"), "replica"),
      h("li", {}, h("span", { class: "chip comes" }, "0"), "adding"),
      h("li", {}, h("span", { class: "chip goes" }, "0"), "removing")),
    moves.length !== 0 && showMoves(members, moves));
}

function movesNote(moves) {
  if (moves.length === 0) return "No moves in progress";
  return `${moves.length} ${moves.length === 1 ? "move" : "moves"} in progress`;
}

function chip(partition, node, move) {
  const held = ids(partition.replicas).includes(node.node);
  const wanted = move ? ids(move.wanted).includes(node.node) : held;
  if (!held && !wanted) return null;
  let kind = "replica";
  let says = "holds a replica of";
  if (held && !wanted) [kind, says] = ["goes", "is removing its replica of"];
  else if (!held) [kind, says] = ["comes", "is adding a replica of"];
  else if (partition.owner === node.node) [kind, says] = ["owner", "owns"];
  const damaged = partition.state.startsWith("damaged") ? " damaged" : "";
  const title = `${node.name} ${says} partition ${partition.partition} of ${partition.stream}`;
  return h("span", { class: `chip ${kind}${damaged}`, title }, partition.partition);
}

function showMoves(members, moves) {
  const names = (list) => ids(list).map((id) => nameOf(members, id)).join(", ");
  return table("Moves", [
    { name: "Partition", cell: (move) => `${move.stream || "meta group"} ${move.partition}` },
    { name: "Current replicas", cell: (move) => names(move.replicas) },
    { name: "Target replicas", cell: (move) => names(move.wanted) },
    { name: "Target owner", cell: (move) => nameOf(members, move.owner_wanted) },
  ], moves);
}

function partitionState(state) {
  if (state === "serving") return badge(state, "good");
  return badge(state, state.startsWith("damaged") ? "bad" : "warn");
}

function showList(members, partitions) {
  if (partitions.length === 0) return null;
  const listed = partitions.slice(0, LISTED_MAX);
  const note = listed.length < partitions.length
    ? `The first ${LISTED_MAX} of ${count(partitions.length)}; see system.partitions for all`
    : "Offsets and lag as seen by this node";
  return section("Partition details", note, table("Partition details", [
    { name: "Partition", cell: (row) => [h("strong", {}, row.stream), ` ${row.partition}`] },
    { name: "State", cell: (row) => partitionState(row.state) },
    { name: "Owner", cell: (row) => nameOf(members, row.owner) },
    { name: "Replicas", cell: (row) =>
      ids(row.replicas).map((id) => nameOf(members, id)).join(", ") },
    { name: "Lag", number: true, title: "Log entries by which the slowest replica trails",
      cell: (row) => count(row.lag) },
    { name: "Term", number: true, cell: (row) => count(row.term) },
    { name: "Offsets", number: true, cell: (row) =>
      `${count(row.start_offset)} – ${count(row.end_offset)}` },
    { name: "Size", number: true, cell: (row) => bytes(row.bytes) },
  ], listed));
}
