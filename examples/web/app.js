// The frame of every page: the client, the heading, the buttons, and the nodes of the demo.

import { Client } from "../../proto/typescript/dist/index.js";
import { fill, h } from "./dom.js";

/** The server of the page forwards `/v1/` to a node that is up. */
export const db = new Client(location.origin);

/** The interval at which the page asks its server which processes run. No query is polled. */
const NODES_INTERVAL_MS = 2000;

export function frame(title, tagline, ...controls) {
  document.title = `${title} · Alluvium`;
  fill(document.querySelector("header"),
    h("div.grow", {}, h("h1", {}, title), h("p.soft", {}, tagline)), controls);
  showNodes();
  setInterval(showNodes, NODES_INTERVAL_MS);
}

/** Returns a button that runs `action`, and shows the sentence that it returns, or its error. */
export function button(label, action) {
  const outcome = document.getElementById("outcome");
  const onclick = async ({ currentTarget }) => {
    currentTarget.disabled = true;
    fill(outcome, h("span", {}, `${label} …`));
    try {
      fill(outcome, h("span.done", {}, await action()));
    } catch (error) {
      fill(outcome, h("span.failed", {}, `${label}: ${error.message}`));
    }
    currentTarget.disabled = false;
  };
  return h("button", { type: "button", onclick }, label);
}

/** Runs the application's `correction.sql` in the database that owns the table. */
export function correct(...parameters) {
  return post("/demo/correction", parameters);
}

async function post(path, body = null) {
  const headers = { "content-type": "application/json" };
  const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(await response.text());
}

async function showNodes() {
  const element = document.getElementById("nodes");
  try {
    const nodes = await (await fetch("/demo/nodes")).json();
    const isWhole = nodes.every((node) => node.up);
    fill(element, nodes.map((node, index) => nodeControls(node, index, isWhole)));
  } catch {
    fill(element, "The demo has stopped.");
  }
}

function nodeControls({ http, up }, index, isWhole) {
  const name = `n${index + 1}`;
  const control = (verb, outcome) => button(`${verb} ${name}`, async () => {
    await post(`/demo/nodes/${index}/${verb.toLowerCase()}`);
    await showNodes();
    return outcome;
  });
  return h("span.row", {},
    h(`span.dot.${up ? "good" : "bad"}`, {}),
    up && h("a", { href: `http://${http}/`, title: "Open its console" }, name),
    isWhole && control("Kill", `${name} was killed with SIGKILL. The other two go on.`),
    !up && control("Start", `${name} is back.`));
}
