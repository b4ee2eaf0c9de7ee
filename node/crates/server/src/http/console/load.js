// Creates a stream from a file: the node infers the columns, the user edits the statement, and the
// node checks and loads the file.

import { MARK, ask, poll, post, rows } from "./api.js";
import { empty, fill, h, section } from "./dom.js";
import { bytes, count, quoted, tableName } from "./format.js";

// The node's limit for an upload. A browser may not get to read the node's own refusal.
const FILE_BYTES_MAX = 64 * 1024 * 1024;

const PROGRESS_MS = 300;

// The SQLSTATE of a name that is taken.
const DUPLICATE_TABLE = "42P07";

// The options that override what the node detects: query parameter, label and values.
const READ_OPTIONS = [
  ["format", "Format", ["csv", "json", "ndjson", "parquet", "arrow", "lines"]],
  ["delimiter", "Delimiter", ["comma", "semicolon", "tab", "pipe"]],
  ["decimal_mark", "Decimal mark", ["point", "comma"]],
  ["date_order", "Date order", ["dmy", "mdy"]],
  ["encoding", "Encoding", ["utf-8", "utf-16le", "utf-16be", "windows-1252"]],
];

const IDENTIFIER = String.raw`(?:"[^"]+"|[\p{L}\p{N}_]+)`;
const CREATE = new RegExp(String.raw`^(?:\s|--.*\n)*CREATE\s+(?:STREAM|TABLE)\s+`
  + String.raw`(IF\s+NOT\s+EXISTS\s+)?(${IDENTIFIER}(?:\.${IDENTIFIER})?)`, "iu");

// The page outlives a visit, so that a load goes on while the user looks at other pages.
let loader = null;

export function show(body) {
  loader ??= new Loader();
  fill(body, loader.parts);
}

// Takes a file that was dropped on any page.
export function take(files) {
  loader ??= new Loader();
  loader.choose(files);
}

class Loader {
  constructor() {
    this.file = null;
    this.inferred = null;
    this.isBusy = false;
    const picker = h("input", { type: "file", id: "file", onchange: () => {
      this.choose([...picker.files]);
      picker.value = "";
    } });
    this.options = READ_OPTIONS.map(([name, , values]) =>
      h("select", { name, onchange: () => this.file && this.infer() },
        h("option", { value: "" }, "detect"), values.map((one) => h("option", {}, one))));
    const options = READ_OPTIONS.map(([, label], at) => h("label", {}, label, this.options[at]));
    this.source = h("fieldset", { class: "source" },
      h("label", { class: "drop" }, picker,
        h("strong", {}, "Drop a file here, or choose one"),
        `CSV, JSON, Parquet or Arrow, up to ${bytes(FILE_BYTES_MAX)}`),
      h("details", {}, h("summary", {}, "Reading options"), h("div", { class: "row" }, options)));
    this.ddl = h("textarea", { id: "ddl", class: "code", spellcheck: "false",
      "aria-label": "The statement that creates the stream" });
    this.plan = h("fieldset");
    this.outcome = h("div", { id: "load-outcome" });
    this.parts = [h("section", { class: "card" }, this.source), this.plan, this.outcome];
  }

  choose(files) {
    if (this.isBusy || files.length === 0) return;
    this.file = null;
    fill(this.plan);
    if (files.length > 1) {
      this.fail("Drop one file at a time, or load several with alluvium ingest.");
    } else if (files[0].size > FILE_BYTES_MAX) {
      this.fail(`${files[0].name} is larger than ${bytes(FILE_BYTES_MAX)}. Load it with `
        + "alluvium ingest --create NAME FILE.");
    } else {
      [this.file] = files;
      this.infer();
    }
  }

  // Runs one step. The controls are disabled meanwhile, and a failure is shown.
  async step(text, work) {
    this.isBusy = this.source.disabled = this.plan.disabled = true;
    const progress = { bar: h("progress"), text: h("p", { role: "status" }, text) };
    fill(this.outcome, h("section", { class: "card working" }, progress.text, progress.bar));
    try {
      await work(progress);
    } catch (error) {
      this.fail(error.message);
    }
    this.isBusy = this.source.disabled = this.plan.disabled = false;
  }

  fail(message, remedy) {
    fill(this.outcome, h("section", { class: "card failed", role: "alert" },
      h("p", { class: "trouble" }, message), remedy && h("p", { class: "note" }, remedy)));
    this.outcome.scrollIntoView({ block: "nearest" });
  }

  async upload(path) {
    const chosen = this.options.filter((select) => select.value !== "");
    const query = new URLSearchParams([["file", this.file.name],
      ...chosen.map((select) => [select.name, select.value])]);
    const headers = { "content-type": "application/octet-stream" };
    return (await post(`${path}?${query}`, this.file, headers)).json();
  }

  infer() {
    fill(this.plan);
    return this.step(`Reading ${this.file.name} …`, async () => {
      this.inferred = await this.upload("/v1/infer");
      const { ddl, columns, row_count: rowCount } = this.inferred;
      this.ddl.value = ddl;
      this.ddl.rows = Math.min(ddl.split("\n").length + 1, 14);
      const facts = `${bytes(this.file.size)}, ${counted(rowCount, "row")}, `
        + counted(columns.length, "column");
      fill(this.plan, section(this.file.name, facts, this.ddl, h("div", { class: "row" },
        h("button", { type: "button", class: "primary", onclick: () => this.create() },
          "Create and load"),
        h("span", { class: "note" }, "You can change the stream's name, types and options."))));
      fill(this.outcome);
    });
  }

  create() {
    return this.step("Creating the stream …", async (progress) => {
      const { name, mayExist } = target(this.ddl.value);
      try {
        await ask(this.ddl.value);
      } catch (error) {
        if (error.code !== DUPLICATE_TABLE) throw error;
        const append = () => this.step("Loading …", (next) => this.load(name, next));
        this.fail(error.message, ["Change the name in the statement, or ",
          h("button", { type: "button", onclick: append }, `Append to ${name}`)]);
        return;
      }
      try {
        await this.load(name, progress);
      } catch (error) {
        const remedy = mayExist ? null : await undo(name, error);
        this.fail(error.message, remedy);
      }
    });
  }

  async load(name, progress) {
    fill(progress.text, `Checking ${this.file.name} …`);
    const watching = new AbortController();
    const total = this.inferred.row_count;
    const before = await eventCount(name);
    poll(watching.signal, PROGRESS_MS, async (signal) => {
      const stored = await eventCount(name, signal) - before;
      if (stored <= 0) return;
      fill(progress.text, `Loaded ${count(stored)} of ${counted(total, "row")} …`);
      Object.assign(progress.bar, { max: total, value: stored });
    });
    const loaded = await this.upload(`/v1/streams/${encodeURIComponent(name)}/load`)
      .finally(() => watching.abort());
    fill(this.plan);
    fill(this.outcome, report(name, loaded, this.inferred.columns));
    this.file = null;
  }
}

// Returns the catalog name of the stream that a statement creates.
function target(ddl) {
  const [, ifNotExists, written] = ddl.match(CREATE) ?? [];
  if (!written) throw new Error("The statement must begin with CREATE STREAM and a name.");
  const parts = written.match(new RegExp(IDENTIFIER, "gu"))
    .map((part) => (part.startsWith('"') ? part.slice(1, -1) : part.toLowerCase()));
  return { name: parts.join(".").replace(/^public\./, ""), mayExist: ifNotExists !== undefined };
}

async function eventCount(name, signal) {
  const sql = `${MARK}SELECT events FROM system.streams WHERE name = $1`;
  return (await ask(sql, { signal, parameters: [name] })).rows[0]?.events ?? 0;
}

// Drops a new stream whose file was refused, so that the user can correct the statement and run it
// again. Returns what the user needs to know about the stream.
async function undo(name, error) {
  const kept = `The stream ${name} was created, and may hold a part of the file.`;
  // After any other failure, the node may still be loading.
  if (!(400 <= error.status && error.status < 500)) return kept;
  try {
    const [{ n }] = await rows(`SELECT count(*) AS n FROM ${tableName(name)}`);
    if (n !== 0) return kept;
    await ask(`DROP STREAM ${tableName(name)}`);
    return "Nothing was stored. Change the statement or the reading options, and try again.";
  } catch {
    return kept;
  }
}

function report(name, loaded, columns) {
  const from = tableName(name);
  const key = columns.find((column) => column.type === "TEXT") ?? columns[0];
  const view = `CREATE MATERIALIZED VIEW ${tableName(`${name}_counts`)} AS\n`
    + `SELECT ${quoted(key.name)}, count(*) AS row_count FROM ${from} GROUP BY 1`;
  return h("section", { class: "card" },
    h("h2", { class: "good-text", role: "status" },
      `Loaded ${counted(loaded.event_count, "row")} into ${name}`),
    loaded.dead_letter_count > 0 && h("p", { class: "notice" },
      `${counted(loaded.dead_letter_count, "bad row")} went to the stream's dead letters.`),
    (loaded.notices ?? []).map((notice) => h("p", { class: "notice" }, notice)),
    empty("Query it", "Look at some rows:", `SELECT * FROM ${from} LIMIT 100`),
    empty("Keep a live view", "A materialized view stays up to date as more rows arrive:", view));
}

function counted(number, noun) {
  return `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
}
