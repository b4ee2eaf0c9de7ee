// A record's page in the shop.

import { button, correct, db, frame } from "../web/app.js";
import { bar, count, dollars, h, list, s, sorted, stat, sum } from "../web/dom.js";
import { Panel } from "../web/panel.js";

/** The customer who is signed in. */
const MY_ID = 1_000_000;

const productId = () => Number.parseInt(location.hash.slice(1) || "1", 10) || 0;

frame("Groove Records", "Every order and vote changes this page while you read it.");
const product = new Panel("Record", 7, h("div.controls", {},
  button("Buy a copy", buy), button("Raise the price by $1", raisePrice)));
const sales = new Panel("Sold in the last hour", 5);
const reviews = new Panel("Most helpful reviews", 7, h("div.controls", {},
  button("Erase the first reviewer", eraseReviewer)));
const related = new Panel("Customers also bought", 5);

addEventListener("hashchange", follow);
follow();

function follow() {
  const ofProduct = { where: "product_id = $1", parameters: [productId()] };
  product.follow("retail.ratings", ofProduct, showProduct);
  sales.follow("retail.sales", ofProduct, showSales);
  reviews.follow("retail.top_reviews", ofProduct, showReviews);
  related.follow("retail.also_bought", ofProduct, showRelated);
}

function showProduct([row]) {
  if (!row) return h("p.empty", {}, "The catalog has no such record.");
  return h("div.row.product", {}, cover(row.product_id), h("div.grow", {},
    h("span.badge.accent", {}, row.genre),
    h("h3", {}, row.title),
    h("p", {}, stars(row.score), ` ${row.score.toFixed(2)} from ${count(row.reviews)} reviews`),
    h("strong.price", {}, dollars(row.price, 2))));
}

function showSales(rows) {
  const copies = sum(rows, "copies");
  return [
    h("div.stats", {}, stat("copies", count(copies)),
      stat("revenue", dollars(sum(rows, "revenue"), 2))),
    list(sorted(rows, "price"), "None yet.", (row) =>
      bar(`at ${dollars(row.price, 2)}`, count(row.copies), row.copies / copies)),
    h("p.soft", {}, "Each sale keeps the price that the catalog had at that moment."),
  ];
}

function showReviews(rows) {
  return list(sorted(rows, "place"), "No reviews yet.", (row) => h("div.grow", {},
    h("div.row", {}, stars(row.stars), h("strong.grow", {}, row.author),
      h("span.soft.figure", {}, `${row.helpful} of ${row.votes} found it helpful`)),
    h("p", {}, row.body)));
}

function showRelated(rows) {
  return list(sorted(rows, "place"), "No orders yet.", (row) => [
    cover(row.other_id),
    h("a.grow", { href: `#${row.other_id}` }, row.title),
    h("span.soft.figure", {}, `${count(row.orders)} orders`),
  ]);
}

function stars(score) {
  const full = Math.round(score);
  const label = { role: "img", "aria-label": `${full} of 5 stars` };
  return h("span.stars", label, "★".repeat(full).padEnd(5, "☆"));
}

/** Draws a sleeve whose colours and shapes follow from the product's number. */
function cover(id) {
  const color = (ring) => `hsl(${id * 47 + 150 + ring * 38} 58% ${24 + ring * 13}%)`;
  const centre = { cx: 25 + ((id * 37) % 50), cy: 25 + ((id * 13) % 50) };
  return s("svg.cover", { viewBox: "0 0 100 100", "aria-hidden": "true" },
    s("rect", { width: 100, height: 100, fill: color(0) }),
    [1, 2, 3, 4].map((ring) => s("circle", { ...centre, r: 70 - 15 * ring, fill: color(ring) })));
}

async function buy() {
  const line = { order_id: Date.now(), customer_id: MY_ID, product_id: productId() };
  await db.producer("retail.order_lines").send([line]);
  return "The order is stored.";
}

async function raisePrice() {
  const [row] = product.rows;
  if (!row) return "There is no record to change.";
  await correct(row.product_id, (row.price + 1).toFixed(2));
  return "The catalog has the new price. Earlier sales keep theirs.";
}

async function eraseReviewer() {
  const [review] = sorted(reviews.rows, "place");
  if (!review) return "There is no reviewer to erase.";
  const parameters = [review.customer_id];
  // An erasure that reaches the history of a stream's views cannot be part of a transaction.
  await db.query("DELETE FROM retail.order_lines WHERE customer_id = $1", parameters);
  await db.transaction([
    { sql: "DELETE FROM retail.reviews WHERE customer_id = $1", parameters },
    { sql: "DELETE FROM retail.votes WHERE customer_id = $1", parameters },
  ]);
  return `The orders, reviews and votes of ${review.author} are erased.`;
}
