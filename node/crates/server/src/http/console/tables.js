// Streams and views: how large they are, how fast they grow, how far views are behind.

import { poll, rows } from "./api.js";
import { badge, empty, fill, h, queryLink, refill, section, table } from "./dom.js";
import { bytes, count, duration, rate, tableName } from "./format.js";
import { sparkline } from "./chart.js";
import * as columns from "./columns.js";
import { EXAMPLE } from "./cluster.js";
import { isWatchable } from "./tail.js";

const STREAMS = "SELECT * FROM system.streams ORDER BY name";
// Offsets only grow, whatever retention takes away: rates follow from them.
const ENDS = `SELECT stream, sum(end_offset) AS ends FROM system.partitions GROUP BY stream`;
const VIEWS = `SELECT view, max(stream) AS stream, count(*) AS parts, min(state) AS state,
  sum(lag_events) AS lag_events, max(lag_ms) AS lag_ms, sum(groups) AS groups,
  sum(state_bytes) AS state_bytes, sum(next_offset) AS ends, sum(quarantined) AS quarantined,
  min(watermark) AS watermark, max(last_error) AS last_error
  FROM system.views GROUP BY view, id ORDER BY view, id`;

export const POLL_MS = 2000;

// Rates that a line shows: two minutes of them.
const KEPT_MAX = 60;

// What was seen of each name, kept while other pages are looked at.
const seen = new Map();

// The rate since the last look, by the difference of two.
export function rateOf(name, ends) {
  const now = performance.now();
  const last = seen.get(name) ?? { rates: [] };
  const grown = last.ends !== undefined && last.ends <= ends;
  const isFresh = grown && now - last.at < 4 * POLL_MS;
  const current = isFresh ? ((ends - last.ends) * 1000) / (now - last.at) : undefined;
  const rates = isFresh ? [...last.rates, current].slice(-KEPT_MAX) : [];
  seen.set(name, { at: now, ends, rates });
  return { current, rates };
}

export function show(body, signal, name) {
  if (name) {
    columns.show(body, signal, name);
    return;
  }
  const trouble = h("div", { role: "alert" });
  const streams = h("div", {}, h("p", { class: "wait" }, "Loading …"));
  const views = h("div");
  fill(body, trouble, streams, views);
  poll(signal, POLL_MS, async () => {
    try {
      const [listed, ends, states, definitions] =
        await Promise.all([STREAMS, ENDS, VIEWS, "SHOW VIEWS"].map((sql) => rows(sql, signal)));
      const defined = new Map(definitions.map((view) => [view.name, view]));
      const followed = states.map((row) => ({ ...defined.get(row.view), ...row }));
      const endOf = new Map(ends.map((row) => [row.stream, row.ends]));
      const rateOfStream = new Map(listed.map((row) =>
        [row.name, rateOf(`stream ${row.name}`, Number(endOf.get(row.name) ?? 0))]));
      const rateOfView = new Map(followed.map((row, place) =>
        [place, rateOf(`view ${row.view} ${place}`, Number(row.ends))]));
      fill(trouble);
      refill(streams, [listed, [...rateOfStream]], () => showStreams(listed, rateOfStream));
      refill(views, [followed, listed.length, [...rateOfView]],
        () => showViews(followed, listed, rateOfView));
    } catch (error) {
      if (error.name !== "AbortError") fill(trouble, h("p", { class: "trouble" }, error.message));
      throw error;
    }
  });
}

const speed = ({ current, rates }) =>
  h("span", { class: "speed" }, sparkline(rates), h("span", {}, rate(current)));

// Returns the name of a stream or view, with its links below it.
const named = (name, ...links) => [h("strong", {}, name), h("div", { class: "links" },
  h("a", { "data-focus": `columns ${name}`, href: `#tables?${encodeURIComponent(name)}` },
    "Columns"),
  queryLink(name), links)];

const watchLink = (name) =>
  h("a", { "data-focus": `watch ${name}`, href: `#tail?${encodeURIComponent(name)}` }, "Watch");

// Shows a timestamp to the second. A line can break only between its date and its time.
const moment = (text) => (text ?? "–").replace(/\.\d+/, "").split("T")
  .map((part) => [h("span", {}, part), " "]);

function showStreams(listed, rateOfStream) {
  if (listed.length === 0) {
    const text = "A stream stores events with one schema, in order of arrival. Drop a file on "
      + "this page to create one from it, or write the statement yourself:";
    return section("Streams", null, empty("No streams yet", text, EXAMPLE));
  }
  return section("Streams", "Rates from the last two samples, two seconds apart",
    table("Streams", [
      { name: "Stream", class: "lead", cell: (row) => named(row.name) },
      { name: "Events", number: true, cell: (row) => count(row.events) },
      { name: "Ingest rate", number: true, cell: (row) => speed(rateOfStream.get(row.name)) },
      { name: "Partitions", number: true, cell: (row) => count(row.partitions) },
      { name: "Segments", number: true, title: "Sealed files",
        cell: (row) => `${bytes(row.segment_bytes)} in ${count(row.segments)}` },
      { name: "Tails", number: true, title: "Unsealed events, in memory and in the log",
        cell: (row) => bytes(row.tail_bytes) },
      { name: "Partition by", class: "words", cell: (row) => row.partition_by ?? "round-robin" },
      { name: "Event time", class: "words", cell: (row) => row.event_time ?? "none" },
      { name: "Retention", cell: (row) => row.retention },
    ], listed));
}

function viewState(row) {
  const kind = row.state === "serving" ? "good" : row.state.startsWith("parked") ? "bad" : "warn";
  return badge(row.state, kind);
}

function source(row) {
  if (!row.reads) return row.stream ?? "–";
  return row.materialized ? row.reads : `${row.reads}, at query time`;
}

function lag(row) {
  if (row.lag_events === 0) return h("span", { class: "good-text" }, "none");
  return `${count(row.lag_events)} events, ${duration(row.lag_ms)}`;
}

function showViews(followed, listed, rateOfView) {
  if (followed.length === 0) {
    const text = "A materialized view keeps a query's result up to date as events arrive:";
    const from = listed[0] ? tableName(listed[0].name) : "rides";
    const by = listed[0] && listed[0].name !== "rides" ? "column" : "segment";
    const sql = `CREATE MATERIALIZED VIEW counts AS\n`
      + `SELECT ${by}, count(*) AS events FROM ${from} GROUP BY ${by}`;
    return section("Views", null, empty("No views yet", text, sql));
  }
  return section("Views", "Maintained from this node's log",
    table("Views", [
      { name: "View", class: "lead",
        cell: (row) => named(row.view, isWatchable(row) && watchLink(row.view)) },
      { name: "State", cell: (row) => [viewState(row),
        row.last_error && h("p", { class: "trouble small" }, row.last_error)] },
      { name: "Source", class: "words", cell: source },
      { name: "Partial groups", number: true, cell: (row) => count(row.groups),
        title: "A group counts once in each partition that has events for it. Columns shows the "
          + "view's number of rows." },
      { name: "Size", number: true, cell: (row) => bytes(row.state_bytes) },
      { name: "Lag", number: true, title: "Events in the log that are not yet applied",
        cell: lag },
      { name: "Update rate", number: true,
        cell: (row) => speed(rateOfView.get(followed.indexOf(row))) },
      { name: "Quarantined", number: true, title: "Events that the view failed to process",
        cell: (row) => count(row.quarantined) },
      { name: "Watermark", class: "moment", cell: (row) => moment(row.watermark) },
    ], followed));
}
