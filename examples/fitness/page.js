// A segment's leaderboard with the rider's own place, and a route planner.

import { button, db, frame } from "../web/app.js";
import { count, field, fill, h, list, s, select, sorted, stat, sum } from "../web/dom.js";
import { Panel } from "../web/panel.js";

/** The athlete who is signed in, and the crossings at which the route starts and ends. */
const MY_ID = 7;
const START = 0;
const END = 399;

const FIRST_SEGMENT = 1;

const MY_PLACE = `SELECT place, best_s, efforts FROM (
  SELECT *, rank() OVER (PARTITION BY segment_id ORDER BY best_s) AS place FROM fitness.best
) ranked WHERE athlete_id = $1 AND segment_id = $2`;

const ROUTE = `SELECT x, y, length_m, climb_m
FROM shortest_path((
  SELECT source, target, distance + $3 * (popularity - distance)
         + $4 * (elevation - distance) + $5 * (interruptions - distance) AS cost
  FROM fitness.road_costs), $1, $2) path
JOIN fitness.road_costs ON source = previous AND target = node
ORDER BY step`;

const segment = select([[FIRST_SEGMENT, "…"]], FIRST_SEGMENT, follow);
const weights = ["Prefer popular roads", "Avoid hills", "Avoid stops"].map((label) => {
  const range = { type: "range", max: 1, step: 0.01, value: 0, oninput: planRoute };
  return field(label, h("input", range));
});
const roadLayer = s("g", {});
const routeLayer = s("g", {});

frame("Switchback", "Leaderboards and routes that follow every ride.", field("Segment", segment));
const mine = new Panel("My place", 12);
const leaders = new Panel("Leaderboard", 5, h("div.controls", {},
  button("Ride a record", rideRecord), button("Flag the record", flagRecord),
  button("Erase the leader", eraseLeader)));
const route = new Panel("Route across town", 7,
  s("svg.map", { viewBox: "-200 -4000 4200 4200", role: "img", "aria-label": "Map" },
    s("g", { transform: "scale(1 -1)" }, roadLayer, routeLayer)),
  h("p.soft", {}, "Wide roads were popular in the last hour, and brown ones are steep."),
  h("div.controls", {}, weights));

follow();
route.follow("fitness.road_costs", {}, (roads) => {
  drawRoads(roads);
  planRoute();
});
const segments = await db.query("SELECT segment_id, name FROM fitness.segments ORDER BY name");
segment.replaceChildren(...segments.rows.map((row) => new Option(row.name, row.segment_id)));
segment.value = FIRST_SEGMENT;

function follow() {
  const segmentId = Number(segment.value);
  const ofSegment = { where: "segment_id = $1", parameters: [segmentId] };
  leaders.follow("fitness.leaders", ofSegment, showLeaders);
  // One ride can change every place, so places are read from an index and not stored.
  mine.follow("fitness.best", ofSegment, () => {
    mine.query(MY_PLACE, [MY_ID, segmentId], showMine);
  });
}

function showLeaders(rows) {
  return list(sorted(rows, "place", "athlete_id"), "Nobody has ridden it yet.", (row) => [
    h(`span.place.place-${row.place}`, {}, row.place),
    h("span.grow.label", {}, row.name),
    row.athlete_id === MY_ID && h("span.badge.accent", {}, "you"),
    h("strong.figure", {}, lapTime(row.best_s)),
  ]);
}

function showMine([row]) {
  if (!row) return h("p.empty", {}, "You have not ridden this segment yet.");
  const record = Math.min(row.best_s, ...mine.rows.map((other) => other.best_s));
  return h("div.stats", {},
    stat(`of ${count(mine.rows.length)} riders`, `#${row.place}`),
    stat("my best time", lapTime(row.best_s)),
    stat("behind the leader", `+${lapTime(row.best_s - record)}`),
    stat("my efforts", count(row.efforts)));
}

function lapTime(seconds) {
  const tenths = Math.round(10 * seconds);
  return `${Math.floor(tenths / 600)}:${((tenths % 600) / 10).toFixed(1).padStart(4, "0")}`;
}

function drawRoads(roads) {
  // A road has the coordinates of its end, so the opposite direction has those of its start.
  const byEnds = new Map(roads.map((road) => [`${road.source} ${road.target}`, road]));
  fill(roadLayer, roads.filter((road) => road.source < road.target).map((road) => {
    const back = byEnds.get(`${road.target} ${road.source}`) ?? road;
    const steepness = Math.min(100, Math.round(4 * (road.climb_m + back.climb_m)));
    return s("line", {
      x1: back.x, y1: back.y, x2: road.x, y2: road.y,
      stroke: `color-mix(in srgb, #8a5a2a ${steepness}%, #a9c4c2)`,
      "stroke-width": Math.round(4 + 10 * (road.distance / road.popularity)),
    });
  }));
}

function planRoute() {
  const chosen = weights.map((label) => label.control.valueAsNumber);
  route.query(ROUTE, [START, END, ...chosen], (steps) => {
    const start = route.rows.find((road) => road.target === START);
    if (!start || steps.length === 0) return h("p.empty", {}, "There is no route.");
    fill(routeLayer,
      s("polyline.route", { points: [start, ...steps].map(({ x, y }) => `${x},${y}`).join(" ") }),
      [start, steps.at(-1)].map(({ x, y }) => s("circle.end", { cx: x, cy: y, r: 70 })));
    return h("div.stats", {},
      stat("distance", `${(sum(steps, "length_m") / 1000).toFixed(2)} km`),
      stat("climb", `${count(sum(steps, "climb_m"))} m`));
  });
}

function leader() {
  const [row] = sorted(leaders.rows, "place", "athlete_id");
  if (!row) throw new Error("the segment has no record yet");
  return row;
}

async function rideRecord() {
  const { segment_id, best_s } = leader();
  const effort = { effort_id: Date.now(), segment_id, athlete_id: MY_ID, started_at: new Date() };
  await db.producer("fitness.efforts").send([{ ...effort, elapsed_s: 0.99 * best_s }]);
  return "Your ride is uploaded.";
}

async function flagRecord() {
  const { segment_id, athlete_id, best_s, name } = leader();
  await db.query(
    "DELETE FROM fitness.efforts WHERE segment_id = $1 AND athlete_id = $2 AND elapsed_s = $3",
    [segment_id, athlete_id, best_s]);
  return `The ride of ${name} is deleted, and the next best takes its place.`;
}

async function eraseLeader() {
  const { athlete_id, name } = leader();
  await db.transaction([
    { sql: "DELETE FROM fitness.efforts WHERE athlete_id = $1", parameters: [athlete_id] },
    { sql: "DELETE FROM fitness.athletes WHERE athlete_id = $1", parameters: [athlete_id] },
  ]);
  return `${name} is erased from every leaderboard.`;
}
