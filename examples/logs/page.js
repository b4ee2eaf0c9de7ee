// The health of a service: charts, templates, alerts, and what the pager was told.

import { button, db, frame } from "../web/app.js";
import { COLORS, Chart } from "../web/chart.js";
import { bar, clock, count, field, h, list, select, sorted, stat, sum } from "../web/dom.js";
import { Panel } from "../web/panel.js";

/** The address of the client whose requests fail. */
const CLIENT = "198.51.100.7";

const percent = (share) => `${Number((100 * share).toFixed(1))}%`;
const millis = (ms) => `${count(ms)} ms`;
const minuteOf = (row) => clock(row.minute).slice(0, 5);

const service = select(["web", "checkout", "sshd"].map((name) => [name, name]), "web", follow);
const errors = new Chart({ format: percent, height: 170, series: [
  { column: "error_rate", label: "Errors", color: COLORS.bad, bars: true },
  { column: "week_ago", label: "A week ago", color: COLORS.soft, dash: [5, 4] },
] });
const latency = new Chart({ format: millis, height: 150, series: [
  { column: "p50_ms", label: "Median", color: COLORS.accent },
  { column: "p99_ms", label: "99th percentile", color: COLORS.warn },
] });

frame("Watchtower", "From raw log lines to charts and alerts.", field("Service", service));
const health = new Panel("The last hour", 8, errors.element, latency.element);
const alerts = new Panel("Alerts", 4, h("div.controls", {},
  button("Send failing requests", sendFailures), button("Erase that client", eraseClient)));
const templates = new Panel("Templates", 4);
const silent = new Panel("Silent hosts", 4);
const pager = new Panel("Sent by webhook", 4);

follow();
alerts.follow("logs.alerts", {}, showAlerts);
silent.follow("logs.silent_hosts", {}, showSilentHosts);
pager.follow("logs.notifications", {}, showNotifications);

function follow() {
  const ofService = { where: "service = $1", parameters: [service.value] };
  health.follow("logs.weekly", ofService, showHealth);
  templates.follow("logs.templates", ofService, showTemplates);
}

function showHealth(rows) {
  const minutes = sorted(rows, "minute");
  errors.draw(minutes, "minute");
  latency.draw(minutes, "minute");
  const last = minutes.at(-1);
  if (!last) return h("p.empty", {}, "This service has logged nothing.");
  return h("div.stats", {},
    stat("entries", count(sum(rows, "entries"))),
    stat(`errors at ${minuteOf(last)}`, percent(last.error_rate)),
    last.p99_ms !== null && stat(`p99 at ${minuteOf(last)}`, millis(last.p99_ms)));
}

function showAlerts(rows) {
  return list(sorted(rows, "-minute", "service").slice(0, 6), "No alert is firing.", (row) => [
    h("span.badge.bad", {}, "firing"),
    h("div.grow", {}, h("strong", {}, row.service),
      h("p.soft", {}, "Far more errors than a week ago")),
    h("span.figure", {}, minuteOf(row)),
  ]);
}

function showTemplates(rows) {
  const first = sorted(rows, "-entries", "template").slice(0, 5);
  return list(first, "No messages.", (row) =>
    bar(h("code", {}, row.template), count(row.entries), row.entries / first[0].entries));
}

function showSilentHosts(rows) {
  return list(sorted(rows, "host"), "Every host has logged within ten minutes.", (row) => [
    h("span.dot.warn", {}),
    h("strong.grow", {}, row.host),
    h("span.soft", {}, `last seen at ${clock(row.last_at)}`),
  ]);
}

function showNotifications(rows) {
  return list(sorted(rows, "-received_at").slice(0, 5), "Nothing yet.", (row) => [
    row.change === "upsert" ? h("span.badge.bad", {}, "raised") : h("span.badge.good", {}, "cleared"),
    h("span.grow", {}, `${row.service} at ${minuteOf(row)}`),
    h("span.soft.figure", {}, clock(row.received_at)),
  ]);
}

async function sendFailures() {
  // The newest minute on the page has a week before it to be compared with.
  const minute = sorted(health.rows, "minute").at(-1)?.minute ?? Date.now();
  const [, day, month, year, time] = new Date(minute).toUTCString().split(" ");
  const request = '"POST /login HTTP/1.1" 503 0 "-" "curl/8.5.0" 400000';
  const line = `${CLIENT} - - [${day}/${month}/${year}:${time} +0000] ${request}`;
  await db.producer("logs.access").send(Array(300).fill({ host: "web-1", line }));
  return `The web servers have logged 300 failed requests of ${CLIENT}.`;
}

async function eraseClient() {
  await db.query("DELETE FROM logs.access WHERE client = $1", [CLIENT]);
  const addresses = `regexp_split_to_array("row", '[^0-9.]+')`;
  await db.query(`DELETE FROM logs.unparsed WHERE $1 = ANY (${addresses})`, [CLIENT]);
  return `The requests of ${CLIENT} are erased, and so is their effect on every view.`;
}
