// A team's estimated cost against its bills, with budgets, a forecast and a what-if.

import { button, correct, db, frame } from "../web/app.js";
import { COLORS, Chart } from "../web/chart.js";
import { bar, dollars, field, h, list, select, sorted, stat, sum } from "../web/dom.js";
import { Panel } from "../web/panel.js";

/** What the clouds charge for an hour of a GPU. The price list starts with a tenth of it. */
const GPU_PRICE = "2.728";

const FORECAST = `SELECT team, predict(model, last_day + 7 - DATE '1970-01-01') AS forecast
FROM cost.trend ORDER BY team`;

const choices = (...names) => names.map((name) => [name, name]);
const signed = (amount) => `${amount < 0 ? "−" : "+"}${dollars(Math.abs(amount))}`;
const changeWhatIf = () => whatIf.show(showWhatIf(whatIf.rows));

const teams = choices("checkout", "learning", "platform", "search", "untagged");
const team = select(teams, "learning", follow);
const sku = select(choices("gpu-hour", "vm-hour", "egress-gb"), "gpu-hour", changeWhatIf);
const percent = h("input", { type: "range", min: -50, max: 50, value: -20, oninput: changeWhatIf });
const chart = new Chart({ format: dollars, height: 260, byDay: true, series: [
  { column: "billed", label: "Billed", color: COLORS.soft, bars: true },
  { column: "estimate", label: "Estimate", color: COLORS.accent },
  { column: "what_if", label: "What if", color: COLORS.warn, dash: [6, 4] },
] });

frame("Cloud cost", "Live usage at list prices, against the bills.", field("Team", team));
const comparison = new Panel("Estimate against bill", 12, chart.element,
  h("div.controls", {}, button("Correct the price of a GPU", correctPrice)));
const budgets = new Panel("30-day budgets", 4);
const whatIf = new Panel("What if", 4,
  h("div.controls", {}, field("Product", sku), field("Change of price", percent)));
const forecast = new Panel("A day next week", 4);

follow();
budgets.follow("cost.by_team", {}, showBudgets);
forecast.follow("cost.trend", {}, () => {
  forecast.query(FORECAST, [], showForecast);
});

function follow() {
  const ofTeam = { where: "team = $1", parameters: [team.value] };
  comparison.follow("cost.against_bill", ofTeam, showComparison);
  whatIf.follow("cost.rated", ofTeam, showWhatIf);
}

/** Returns what the chosen change of price adds to some rows of `cost.rated`. */
function effect(rows) {
  return (sum(rows.filter((row) => row.sku === sku.value), "estimate") * percent.value) / 100;
}

function drawChart() {
  chart.draw(sorted(comparison.rows, "day").map((row) => {
    const rated = whatIf.rows.filter(({ day }) => day === row.day);
    return { ...row, what_if: rated.length === 0 ? null : sum(rated, "estimate") + effect(rated) };
  }), "day");
}

function showComparison(rows) {
  drawChart();
  const unbilled = rows.filter((row) => row.billed === null);
  return h("div.stats", {},
    stat("estimated in 30 days", dollars(sum(rows, "estimate"))),
    stat("billed", dollars(sum(rows, "billed"))),
    stat("bill against estimate", signed(sum(rows, "gap"))),
    stat("not billed yet", dollars(sum(unbilled, "estimate"), 2)));
}

function showWhatIf(rows) {
  drawChart();
  const change = `${Math.abs(percent.value)}% ${percent.value < 0 ? "less" : "more"}`;
  return [
    h("p", {}, `If ${sku.value} had cost ${change}, the team ${team.value} would have spent:`),
    h("div.stats", {}, stat("in 30 days", dollars(sum(rows, "estimate") + effect(rows))),
      stat("difference", signed(effect(rows)))),
  ];
}

function showBudgets(rows) {
  return list(sorted(rows, "place", "team"), "No usage yet.", (row) => {
    if (row.budget === null) return bar(row.team, dollars(row.estimate), 0);
    const share = row.estimate / row.budget;
    const figure = `${dollars(row.estimate)} of ${dollars(row.budget)}`;
    return bar(row.team, figure, share, share > 1 ? "bad" : "accent");
  });
}

function showForecast(rows) {
  const highest = Math.max(1, ...rows.map((row) => row.forecast));
  return list(rows, "No day is complete yet.", (row) => {
    // A falling line crosses zero, but a cost does not.
    const cost = Math.max(0, row.forecast);
    return bar(row.team, dollars(cost), cost / highest, "violet");
  });
}

async function correctPrice() {
  const latest = "SELECT max(valid_from) AS since FROM finance.prices WHERE sku = 'gpu-hour'";
  const [{ since }] = (await db.query(latest)).rows;
  await correct("gpu-hour", since, GPU_PRICE);
  return `One row of the price list has changed, which re-rates every day since ${since}.`;
}
