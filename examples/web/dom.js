// Elements and formats. Data enters a page only here, and only as text.

const SVG = "http://www.w3.org/2000/svg";

/** Creates an HTML element. `tag` may have classes, as in `p.soft`. */
export function h(tag, attributes, ...children) {
  const [name, ...classes] = tag.split(".");
  return build(document.createElement(name), classes, attributes, children);
}

/** Creates an SVG element. */
export function s(tag, attributes, ...children) {
  const [name, ...classes] = tag.split(".");
  return build(document.createElementNS(SVG, name), classes, attributes, children);
}

function build(element, classes, attributes, children) {
  element.classList.add(...classes);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "style") Object.assign(element.style, value);
    else if (value !== false) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== false && child != null));
  return element;
}

/** Replaces the children unless they are equal, so that selections and pressed buttons stay. */
export function fill(element, ...children) {
  const filled = build(element.cloneNode(), [], {}, children);
  if (!filled.isEqualNode(element)) element.replaceChildren(...filled.childNodes);
}

/** Returns a list with an item for each row, or `whenEmpty` if there are no rows. */
export function list(rows, whenEmpty, item) {
  if (rows.length === 0) return h("p.empty", {}, whenEmpty);
  return h("ul", {}, rows.map((row) => h("li", {}, item(row))));
}

/** Returns a label and a figure over a bar whose length is `share`, from 0 to 1. */
export function bar(label, figure, share, tone = "accent") {
  const width = `${Math.round(100 * Math.min(1, share))}%`;
  return h("div.grow", {},
    h("div.row", {}, h("span.grow.label", {}, label), h("span.figure", {}, figure)),
    h("div.bar", {}, h(`div.${tone}`, { style: { width } })));
}

export function stat(label, figure) {
  return h("div.stat", {}, h("strong", {}, figure), h("span.soft", {}, label));
}

export function select(choices, chosen, onchange) {
  return h("select", { onchange }, choices.map(([value, text]) =>
    h("option", { value, selected: value === chosen }, text)));
}

export const field = (label, control) => h("label", {}, h("span", {}, label), control);

/** Returns the rows in the order of some columns. A leading `-` means descending. */
export function sorted(rows, ...columns) {
  return [...rows].sort((a, b) => {
    for (const column of columns) {
      const name = column.replace(/^-/, "");
      if (a[name] !== b[name]) return a[name] < b[name] === (name === column) ? -1 : 1;
    }
    return 0;
  });
}

export const sum = (rows, column) => rows.reduce((total, row) => total + Number(row[column]), 0);
export const count = (number) => Math.round(number).toLocaleString("en-US");
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");

export function dollars(amount, decimals = 0) {
  const digits = { minimumFractionDigits: decimals, maximumFractionDigits: decimals };
  return Number(amount).toLocaleString("en-US", { style: "currency", currency: "USD", ...digits });
}
