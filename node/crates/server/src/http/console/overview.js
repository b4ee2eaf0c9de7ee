// The opening page: one graph from the sources through streams, tables and views to the sinks.

import { poll } from "./api.js";
import { EXAMPLE } from "./cluster.js";
import { empty, fill, h, refill, s, section } from "./dom.js";
import { rate } from "./format.js";
import * as lineage from "./lineage.js";
import * as relation from "./relation.js";
import { POLL_MS, rateOf } from "./tables.js";

const BOX = { width: 168, height: 62 };
const GAP = { x: 14, y: 40 };
const NAME_CHARS_MAX = 20;
const ORDERING_PASSES = 4;

export function show(body, signal, name) {
  if (name) {
    relation.show(body, signal, name);
    return;
  }
  const trouble = h("div", { role: "alert" });
  const graph = h("div", { class: "page" }, h("p", { class: "wait" }, "Loading …"));
  fill(body, trouble, graph);
  poll(signal, POLL_MS, async () => {
    try {
      const items = await lineage.read(signal);
      for (const item of items.filter(({ offset }) => offset !== undefined)) {
        item.rate = rate(rateOf(`overview ${item.id}`, item.offset).current);
      }
      fill(trouble);
      refill(graph, items, () => [showProblems(items), showGraph(items)]);
    } catch (error) {
      if (error.name !== "AbortError") fill(trouble, h("p", { class: "trouble" }, error.message));
      throw error;
    }
  });
}

function linkTo({ kind, name }) {
  return ["source", "sink"].includes(kind) ? "#connectors" : `#overview?${encodeURIComponent(name)}`;
}

function showProblems(items) {
  const problems = items.flatMap((item) => item.problems.map(([cause, remedy]) =>
    h("div", { class: "problem" },
      h("p", {}, h("a", { href: linkTo(item) }, `${item.kind} ${item.name}`), ": ", cause),
      h("p", { class: "note" }, remedy))));
  return problems.length > 0 && section("Needs attention", null, problems);
}

function showGraph(items) {
  if (items.length === 0) {
    const text = "Drop a file on this page to create a stream from it, or write the statement:";
    return section("Data flow", null, empty("No streams yet", text, EXAMPLE));
  }
  const boxes = new Map(items.map((item) =>
    [item.id, { ...item, width: BOX.width, readers: [], neighbours: [] }]));
  for (const box of boxes.values()) {
    box.inputs = box.inputs.map((id) => boxes.get(id)).filter(Boolean);
    for (const input of box.inputs) input.readers.push(box);
  }
  return section("Data flow", "From top to bottom; rates and lag as seen by this node",
    h("div", { class: "scroll lineage", "data-scroll": "lineage" },
      connectedParts([...boxes.values()]).map(draw)));
}

// Splits the graph into the parts that no edge connects, the largest first.
function connectedParts(boxes) {
  const parts = [];
  const left = new Set(boxes);
  for (const first of left) {
    // A loop over a set also visits what is added to it.
    const part = new Set([first]);
    for (const box of part) {
      left.delete(box);
      for (const other of [...box.inputs, ...box.readers]) part.add(other);
    }
    parts.push([...part]);
  }
  return parts.sort((a, b) => b.length - a.length);
}

// Gives each box the `x` and `y` of the middle of its top. Returns the edges and size of the drawing.
function place(boxes) {
  // A box goes below all its inputs, and then as far down as its readers allow.
  const levelOf = (box) => (box.level ??= 1 + Math.max(-1, ...box.inputs.map(levelOf)));
  const levels = Array.from({ length: 1 + Math.max(...boxes.map(levelOf)) }, () => []);
  for (const box of [...boxes].sort((a, b) => b.level - a.level)) {
    if (box.readers.length > 0) box.level = Math.min(...box.readers.map(levelOf)) - 1;
    levels[box.level].push(box);
  }

  // An edge gets a place of its own in each level that it crosses, so that no box hides it.
  const edges = boxes.flatMap((box) => box.inputs.map((input) => {
    const lanes = levels.slice(input.level + 1, box.level).map((level) => {
      level.push({ width: 0, neighbours: [] });
      return level.at(-1);
    });
    return [input, ...lanes, box];
  }));
  for (const edge of edges) {
    edge.slice(1).forEach((lower, index) => {
      lower.neighbours.push(edge[index]);
      edge[index].neighbours.push(lower);
    });
  }

  // Ordering each level by the mean position of its neighbours removes most crossings.
  const widthOf = (level) => level.reduce((sum, box) => sum + box.width + GAP.x, 0);
  const width = Math.max(...levels.map(widthOf));
  const pull = ({ neighbours }) =>
    neighbours.reduce((sum, { x }) => sum + (x ?? width / 2), 0) / neighbours.length;
  for (let pass = 0; pass < ORDERING_PASSES; pass++) {
    levels.forEach((level, depth) => {
      let left = (width - widthOf(level) + GAP.x) / 2;
      for (const box of level.sort((a, b) => pull(a) - pull(b))) {
        box.x = left + box.width / 2;
        box.y = 1 + (BOX.height + GAP.y) * depth;
        left += box.width + GAP.x;
      }
    });
  }
  return { edges, width, height: (BOX.height + GAP.y) * levels.length - GAP.y + 2 };
}

function draw(boxes) {
  const { edges, width, height } = place(boxes);
  return s("svg", { width, height }, edges.map(drawEdge), boxes.map(drawBox));
}

function drawEdge(edge) {
  const [from, ...rest] = edge;
  const curves = rest.map(({ x, y }, index) => {
    const middle = y - GAP.y / 2;
    return `v${BOX.height} C${edge[index].x},${middle} ${x},${middle} ${x},${y}`;
  });
  return s("path", { d: `M${from.x},${from.y} ${curves.join(" ")}` },
    s("title", {}, `${from.name} to ${rest.at(-1).name}`));
}

function drawBox(box) {
  const { id, name, kind, x, y } = box;
  const label = name.length > NAME_CHARS_MAX ? `…${name.slice(1 - NAME_CHARS_MAX)}` : name;
  return s("a", { href: linkTo(box), "aria-label": `${kind} ${name}`, "data-focus": id,
    "data-kind": kind, class: box.problems.length > 0 && "stuck",
    transform: `translate(${x - BOX.width / 2} ${y})` },
    s("title", {}, name),
    s("rect", { ...BOX, rx: 8 }),
    s("text", { x: 10, y: 17, class: "kind" }, kind),
    s("text", { x: BOX.width - 10, y: 17, "text-anchor": "end" }, box.rate),
    s("text", { x: 10, y: 35, class: "name" }, label),
    s("text", { x: 10, y: 52 }, box.status));
}
