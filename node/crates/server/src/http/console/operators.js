// The operators of one view as a graph, with the size of their state and their rates. A view
// with shards also gets tables of its exchanges and of its shards.

import { poll, rows } from "./api.js";
import { fill, h, s, section, table } from "./dom.js";
import { bytes, count, rate, tableName } from "./format.js";

const POLL_MS = 2000;
const BOX = { width: 240, height: 58 };
const GAP = { x: 16, y: 26 };
const LABEL_CHARS_MAX = 32;

const RECEIVED_COLUMNS = [
  figure("Rows received", /received: (\d+) rows/, count),
  figure("Bytes received", /received: \d+ rows, (\d+) bytes/, bytes),
];
const EXCHANGE_COLUMNS = [
  { name: "Exchange", cell: ({ operator }) => operator.replace("exchange ", "") },
  figure("To stage", /to stage (\d+)/, String),
  ...RECEIVED_COLUMNS,
  figure("Busiest shard", /busiest shard: ([\d.]+)/, (percent) => `${percent} %`),
  { name: "Hot key", cell: ({ why }) => /\(hot key: (.*)\)$/s.exec(why)?.[1] ?? "" },
];
const SHARD_COLUMNS = [
  { name: "Shard", cell: ({ operator }) => operator.replace("shard ", "") },
  { name: "Condition", cell: ({ why }) => why.split(" (")[0] },
  figure("State", /stored: (\d+) bytes/, bytes),
  figure("Events read", /read: (\d+) events/, count),
  ...RECEIVED_COLUMNS,
];

// Draws the view into `element` for as long as the page is shown.
export function show(element, signal, name) {
  poll(signal, POLL_MS, async () => {
    const all = await rows(`EXPLAIN VIEW ${tableName(name)}`, signal);
    const exchanges = all.filter(({ operator }) => operator.startsWith("exchange from "));
    const shards = all.filter(({ operator }) => /^shard \d+ on /.test(operator));
    const operators = all.slice(0, all.length - exchanges.length - shards.length).map(parse);
    const note = shards.length ? "State of all shards" : "State and rates on this node";
    fill(element, section("Operators", note, draw(place(operators))),
      ...counters("Exchanges", EXCHANGE_COLUMNS, exchanges),
      ...counters("Shards", SHARD_COLUMNS, shards));
  });
}

// Returns a column with the number that `pattern` finds in a row of EXPLAIN VIEW.
function figure(name, pattern, format) {
  const cell = ({ why }) => (pattern.test(why) ? format(Number(pattern.exec(why)[1])) : "");
  return { name, number: true, cell };
}

// Returns the section for some rows, unless there are none.
function counters(title, columns, found) {
  const note = "Counted since each node started or the shards changed";
  return found.length ? [section(title, note, table(title, columns, found))] : [];
}

// Reads a row of EXPLAIN VIEW. An operator without a number follows the row before it.
function parse({ operator, how, why }, index) {
  const [, number, inputs, label] = /^(#\d+ )?(?:\(from ([#\d, ]+)\) )?(.*)$/s.exec(operator);
  const [, entries, size] = /\(state: (\d+) entries, (\d+) bytes\)/.exec(why) ?? [];
  const [, changes] = /\(output: ([\d.]+) changes\/s\)/.exec(why) ?? [];
  const [, stage] = /\((stage \d+)\)/.exec(why) ?? [];
  const named = (inputs?.match(/\d+/g) ?? []).map((input) => input - 1);
  const state = entries ? `${count(Number(entries))} entries, ${bytes(Number(size))}` : "no state";
  const isMeasured = number || entries;
  return {
    label: stage ? `${number ?? ""}${label}` : label,
    why,
    inputs: number || index === 0 ? named : [index - 1],
    facts: isMeasured ? [state, stage ?? rate(Number(changes ?? 0))] : [how],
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
  const width = Math.max(...operators.map(({ x }) => x)) + BOX.width + GAP.x;
  const height = Math.max(...operators.map(({ y }) => y)) + BOX.height + 1;
  const edges = operators.flatMap((to) => to.inputs.map((input) => edge(operators[input], to)));
  return h("div", { class: "scroll", tabindex: 0 },
    s("svg", { class: "operators", width, height, role: "group", "aria-label": "Operators" },
      edges, operators.map(box)));
}

function edge(from, to) {
  const [start, end] = [from.x + BOX.width / 2, to.x + BOX.width / 2];
  const [top, bend] = [from.y + BOX.height, to.y - GAP.y / 2];
  // An edge that skips a row runs between the columns, so that it passes behind no box.
  const detour = from.row + 1 < to.row ? `v${GAP.y / 4} h${(BOX.width + GAP.x) / 2}` : "";
  return s("path", { d: `M${start},${top} ${detour} V${bend} H${end} V${to.y}` });
}

function box({ label, why, facts, x, y }) {
  const short = label.length <= LABEL_CHARS_MAX ? label : `${label.slice(0, LABEL_CHARS_MAX)}…`;
  return s("g", { transform: `translate(${x},${y})` },
    s("title", {}, `${label}\n${why}`),
    s("rect", { ...BOX, rx: 6 }),
    s("text", { x: 10, y: 18 }, short),
    facts.map((fact, line) => s("text", { class: "fact", x: 10, y: 35 + 15 * line }, fact)));
}
