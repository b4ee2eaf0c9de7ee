// Saves the whole result of a query as a file. The query runs again, in the file's format, so the
// file has exact values and is not limited to what the page can hold.

import { Failed, post } from "./api.js";
import { fill, h } from "./dom.js";

const FORMATS = [
  { label: "CSV", file: "result.csv", accept: "text/csv; dialect=spreadsheet",
    title: "For spreadsheets: text that begins like a formula gets an apostrophe" },
  { label: "NDJSON", file: "result.ndjson", accept: "application/x-ndjson",
    title: "One JSON object per line, with exact values" },
];

// The end of a file, in bytes, that is searched for the node's report of a failure.
const LAST_LINE_BYTES = 64 * 1024;

// The time that the browser gets to begin saving a file.
const SAVE_MS = 60_000;

// Returns one button for each format.
export function downloads(sql) {
  const status = h("span", { role: "status" });
  const buttons = FORMATS.map((format) => h("button", { type: "button", title: format.title,
    onclick: () => download(format) }, `Download ${format.label}`));

  async function download(format) {
    for (const button of buttons) button.disabled = true;
    fill(status, h("span", { class: "note" }, "Downloading …"));
    try {
      save(await fetchResult(sql, format.accept), format.file);
      fill(status);
    } catch (error) {
      fill(status, h("span", { class: "trouble" }, `Nothing was saved: ${error.message}`));
    }
    for (const button of buttons) button.disabled = false;
  }

  return h("div", { class: "row downloads" }, buttons, status);
}

async function fetchResult(sql, accept) {
  const response = await post("/v1/sql", JSON.stringify({ sql }), { accept });
  const blob = await response.blob().catch(() => {
    throw new Error("the result broke off, because the query or the connection failed");
  });
  // In NDJSON, a failure after the first rows is the last line.
  const last = (await blob.slice(-LAST_LINE_BYTES).text()).trimEnd().split("\n").at(-1);
  if (accept === "application/x-ndjson" && last.startsWith('{"error":{"code":')) {
    throw new Failed(response.status, JSON.parse(last).error);
  }
  return blob;
}

function save(blob, name) {
  const href = URL.createObjectURL(blob);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), SAVE_MS);
}
