// A panel follows a view, and shows its SQL and how fresh it is.
//
// Over HTTP/1.1, a browser has six connections to a server for all its tabs. A page therefore
// follows at most five views, and none while it is hidden.

import { db } from "./app.js";
import { fill, h } from "./dom.js";

export class Panel {
  /** The rows that the panel follows. */
  rows = [];
  #body = h("div.body", {}, h("p.empty", {}, "Loading …"));
  #freshness = h("span.freshness", {});
  #error = h("p.error", { role: "alert" });
  #sql = h("pre", {});
  #details = h("details", { ontoggle: () => this.#showSql() }, h("summary", {}, "SQL"), this.#sql);
  #status = "connecting";
  #changedAt;
  #subscription;
  #following = new AbortController();
  #query;
  #isQuerying = false;

  /** Adds a panel that takes `span` of the page's twelve columns. `parts` follow its content. */
  constructor(title, span, ...parts) {
    const style = { gridColumn: `span ${span}` };
    document.querySelector("main").append(h("section", { "aria-label": title, style },
      h("div.row", {}, h("h2.grow", {}, title), this.#freshness),
      this.#error, this.#body, parts, this.#details));
    setInterval(() => this.#showFreshness(), 1000);
    document.addEventListener("visibilitychange", () => this.#subscribe());
  }

  /** Shows `render(rows)` whenever the view's rows change, unless that returns nothing. */
  follow(view, { where, parameters }, render) {
    this.#subscription = { view, where, parameters, render };
    this.rows = [];
    this.#subscribe();
    this.#showSql();
  }

  /** Shows `render(rows)` of a query. While one runs, only the latest further call is kept. */
  async query(sql, parameters, render) {
    this.#query = { sql, parameters, render };
    if (this.#isQuerying) return;
    this.#isQuerying = true;
    let query;
    while (query !== this.#query) {
      query = this.#query;
      try {
        const { rows } = await db.query(query.sql, query.parameters);
        if (!this.#subscription) this.#status = "live";
        this.show(query.render(rows));
      } catch (error) {
        fill(this.#error, error.message);
      }
    }
    this.#isQuerying = false;
  }

  show(content) {
    if (content !== undefined) fill(this.#body, content);
    fill(this.#error);
    this.#changedAt = performance.now();
    this.#showFreshness();
  }

  async #subscribe() {
    this.#following.abort();
    if (!this.#subscription || document.hidden) return;
    this.#following = new AbortController();
    const { signal } = this.#following;
    const { view, where, parameters, render } = this.#subscription;
    const onStatus = (status) => {
      this.#status = status;
      this.#showFreshness();
    };
    onStatus("connecting");
    try {
      for await (const result of db.live(view, { where, parameters, signal, onStatus })) {
        this.rows = result.rows;
        this.#freshness.title = `Frontier ${result.frontier}`;
        this.show(render(result.rows));
      }
    } catch (error) {
      onStatus("stopped");
      fill(this.#error, error.message);
    }
  }

  #showFreshness() {
    const seconds = Math.floor((performance.now() - this.#changedAt) / 1000);
    const age = this.#changedAt && (seconds < 2 ? " · just changed" : ` · changed ${seconds} s ago`);
    const tone = this.#status === "live" ? "good" : "warn";
    fill(this.#freshness, h(`span.dot.${tone}`, {}), this.#status, age);
  }

  async #showSql() {
    if (!this.#details.open) return;
    const statements = this.#query ? [withValues(this.#query.sql, this.#query.parameters)] : [];
    if (this.#subscription) {
      const { view, where, parameters } = this.#subscription;
      const condition = where ? ` WHERE ${where}` : "";
      statements.push(withValues(`SUBSCRIBE TO ${view}${condition} FROM SNAPSHOT`, parameters));
      const definition = db.query(`SHOW CREATE MATERIALIZED VIEW ${view}`);
      statements.push(await definition.then(({ rows }) => rows[0].statement, String));
    }
    fill(this.#sql, statements.join(";\n\n"));
  }
}

function withValues(sql, parameters = []) {
  const values = parameters.map((value, index) => `$${index + 1} = ${JSON.stringify(value)}`);
  return values.length === 0 ? sql : `-- ${values.join(", ")}\n${sql}`;
}
