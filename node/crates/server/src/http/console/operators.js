// The operators of one view as a graph, with the size of their state and their rates.

import { poll, rows } from "./api.js";
import { fill, h, s, section } from "./dom.js";
import { bytes, count, rate, tableName } from "./format.js";

const POLL_MS = 2000;
const BOX = { width: 240, height: 58 };
const GAP = { x: 16, y: 26 };
const LABEL_CHARS_MAX = 32;

// Draws the view into `element` for as long as the page is shown.
export function show(element, signal, name) {
  poll(signal, POLL_MS, async () => {
    const operators = (await rows(`EXPLAIN VIEW ${tableName(name)}`, signal)).map(parse);
    fill(element, section("Operators", "State and rates on this node", draw(place(operators))));
  });
}

// Reads a row of EXPLAIN VIEW. An operator without a number follows the row before it.
function parse({ operator, how, why }, index) {
  const [, number, inputs, label] = /^(#\d+ )?(?:\(from ([#\d, ]+)\) )?(.*)$/s.exec(operator);
  const [, entries, size] = /\(state: (\d+) entries, (\d+) bytes\)/.exec(why) ?? [];
  const [, changes] = /\(output: ([\d.]+) changes\/s\)/.exec(why) ?? [];
  const named = (inputs?.match(/\d+/g) ?? []).map((input) => input - 1);
  const state = entries ? `${count(Number(entries))} entries, ${bytes(Number(size))}` : "no state";
  const isMeasured = number || entries;
  return {
    label,
    why,
    inputs: number || index === 0 ? named : [index - 1],
    facts: isMeasured ? [state, rate(Number(changes ?? 0))] : [how],
  };
}

// Puts each operator one row below its lowest input.
function place(operators) {
  const taken = [];
  for (const operator of operators) {
    const row = 1 + Math.max(-1, ...operator.inputs.map((input) => operators[input].row));
    const column = taken[row] ?? 0;
    taken[row] = column + 1;
    const [x, y] = [1 + column * (BOX.width + GAP.x), 1 + row * (BOX.height + GAP.y)];
    Object.assign(operator, { row, x, y });
  }
  return operators;
}

function draw(operators) {
  const width = Math.max(...operators.map(({ x }) => x)) + BOX.width + 1;
  const height = Math.max(...operators.map(({ y }) => y)) + BOX.height + 1;
  const edges = operators.flatMap((to) => to.inputs.map((input) => edge(operators[input], to)));
  return h("div", { class: "scroll", tabindex: 0 },
    s("svg", { class: "operators", width, height, role: "group", "aria-label": "Operators" },
      edges, operators.map(box)));
}

function edge(from, to) {
  const [start, end] = [from.x + BOX.width / 2, to.x + BOX.width / 2];
  const [top, bend] = [from.y + BOX.height, to.y - GAP.y / 2];
  return s("path", { d: `M${start},${top} V${bend} H${end} V${to.y}` });
}

function box({ label, why, facts, x, y }) {
  const short = label.length <= LABEL_CHARS_MAX ? label : `${label.slice(0, LABEL_CHARS_MAX)}…`;
  return s("g", { transform: `translate(${x},${y})` },
    s("title", {}, `${label}\n${why}`),
    s("rect", { ...BOX, rx: 6 }),
    s("text", { x: 10, y: 18 }, short),
    facts.map((fact, line) => s("text", { class: "fact", x: 10, y: 35 + 15 * line }, fact)));
}
