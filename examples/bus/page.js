// The bus as a live timeline, which a topic pattern filters.

import { button, db, frame } from "../web/app.js";
import { bar, clock, count, field, h, list, s, sorted } from "../web/dom.js";
import { Panel } from "../web/panel.js";

/** The colour of a message, by the end of its topic. */
const TONES = [
  ["git.merged", "violet"], ["build.started", "grey"], ["build.done", "warn"],
  ["deploy.done", "good"], ["failed", "bad"],
];
const WILDCARDS = new Map([["*", "[^.]+\\."], ["#", "([^.]+\\.)*"]]);

const toneOf = ({ topic }) => TONES.find(([end]) => topic.endsWith(end))?.[1] ?? "accent";
const shortTopic = ({ topic }) => topic.replace(/^org\.example\./, "");
const topicBadge = (row) => h(`span.badge.${toneOf(row)}`, {}, shortTopic(row));

const pattern = h("input", { type: "text", value: "org.example.#", onchange: follow });

frame("Shipyard", "Every merge, build and deployment, as it happens.",
  field("Topics, such as #.build.*", pattern));
const timeline = new Panel("Timeline", 12, h("div.controls", {},
  button("Publish a rollback", publishRollback), button("Erase the latest author", eraseAuthor)));
const services = new Panel("Services", 4);
const leadTimes = new Panel("Merge to deploy", 4);
const topics = new Panel("The last hour", 4);

follow();
services.follow("bus.objects", {}, (rows) => list(sorted(rows, "object"), "None yet.", (row) =>
  [h("strong.grow", {}, row.object), topicBadge(row)]));
leadTimes.follow("bus.lead_times", {}, showLeadTimes);
topics.follow("bus.topics", {}, showTopics);

/** As in AMQP, `*` stands for one word of a topic, and `#` for any number of words. */
function follow() {
  const words = pattern.value.split(".").map((word) =>
    WILDCARDS.get(word) ?? `${word}.`.replace(/[$(-+.?[-^{-}]/g, "\\$&"));
  const matching = { where: "topic || '.' ~ $1", parameters: [`^${words.join("")}$`] };
  timeline.follow("bus.timeline", matching, showTimeline);
}

function showTimeline(rows) {
  if (rows.length === 0) return h("p.empty", {}, "No recent message matches.");
  const messages = sorted(rows, "-at", "message_id");
  const first = Date.parse(messages.at(-1).at);
  const last = Date.parse(messages[0].at);
  const xOf = ({ at }) => `${98 - (96 * (last - Date.parse(at))) / (last - first || 1)}%`;
  const objects = [...new Set(rows.map((row) => row.object))].sort();
  return [
    h("div.controls", {}, TONES.map(([topic]) => topicBadge({ topic })), h("span.grow", {}),
      h("span.soft.figure", {}, `${clock(first)} to ${clock(last)}`)),
    objects.map((object) => h("div.row.lane", {}, h("strong.label", {}, object),
      lane(messages.filter((row) => row.object === object), xOf))),
    list(messages.slice(0, 4), "", (row) => [
      h("span.soft.figure", {}, clock(row.at)),
      h("span.grow", {}, h("strong", {}, row.object), " ", h("code", {}, row.change),
        ` by ${row.author}`),
      topicBadge(row),
    ]),
  ];
}

/** Draws a dot for each message, and connects those of one change. */
function lane(messages, xOf) {
  const changes = [...new Set(messages.map((row) => row.change))];
  return s("svg.grow", {}, changes.map((change) => {
    const own = messages.filter((row) => row.change === change);
    const y = 8 + 10 * (Number.parseInt(change, 16) % 4 || 0);
    return [
      s("line", { x1: xOf(own[0]), x2: xOf(own.at(-1)), y1: y, y2: y }),
      own.map((row) => s(`circle.${toneOf(row)}`, { cx: xOf(row), cy: y, r: 4.5 },
        s("title", {}, `${row.topic} by ${row.author}`))),
    ];
  }));
}

function showLeadTimes(rows) {
  const longest = Math.max(...rows.map((row) => row.mean_minutes));
  return list(sorted(rows, "object"), "Nothing was deployed.", (row) =>
    bar(row.object, `${(60 * row.mean_minutes).toFixed(1)} s`, row.mean_minutes / longest));
}

function showTopics(rows) {
  const first = sorted(rows, "-messages", "topic").slice(0, 6);
  return list(first, "No messages.", (row) =>
    bar(shortTopic(row), count(row.messages), row.messages / first[0].messages, toneOf(row)));
}

async function publishRollback() {
  await db.producer("bus.messages").send([{
    message_id: crypto.randomUUID(),
    topic: "org.example.prod_eu.rollback",
    object: "api",
    author: "you",
    at: new Date(),
  }]);
  return "The message is published.";
}

async function eraseAuthor() {
  const [latest] = sorted(timeline.rows, "-at");
  if (!latest) return "There is no author to erase.";
  await db.query("DELETE FROM bus.messages WHERE author = $1", [latest.author]);
  return `All messages by ${latest.author} so far are erased.`;
}
