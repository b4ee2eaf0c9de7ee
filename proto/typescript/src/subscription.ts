// Following the changes of a view or table, from one node after another.

import {
  AlluviumError,
  CONNECTION_FAILURE,
  type Connection,
  type ErrorBody,
  isTransient,
} from "./connection.js";
import { type Row, type Scalar, parse, stringify } from "./json.js";

export interface SubscribeOptions {
  /** A SQL condition on the columns, with `$1`, `$2` and so on for the `parameters`. */
  where?: string;
  parameters?: readonly Scalar[];
  /** The frontier of an earlier subscription. Without it, a snapshot comes first. */
  after?: string;
  /** Ends the iteration without an error. */
  signal?: AbortSignal;
  /** Called when a node accepts the subscription, and when the subscription is interrupted. */
  onStatus?: (status: "live" | "reconnecting") => void;
}

/** The removal of a group has only its key columns. */
export type Change<R = Row> = { type: "upsert"; row: R } | { type: "remove"; row: Partial<R> };

/** The changes up to a frontier. They contain whole transactions. */
export interface Changes<R = Row> {
  changes: Change<R>[];
  frontier: string;
  /** True if these are all current rows, which replace whatever was received before. */
  isSnapshot: boolean;
  /** The columns that identify a row, or null if each change adds or removes one copy of a row. */
  key: string[] | null;
}

interface ColumnsBody {
  columns: { name: string; key: boolean }[];
  by_groups?: boolean;
}

/** The SQLSTATE of a subscription that must begin again with a snapshot. */
const CANNOT_RESUME = "55000";

/** A node sends a comment every 15 seconds, so this much silence means that it is lost. */
const SILENCE_MS = 40_000;

/** A subscription that has lasted this long has succeeded, even if nothing has changed. */
const STABLE_MS = 2000;

export async function* subscribe<R>(
  connection: Connection,
  view: string,
  options: SubscribeOptions,
): AsyncGenerator<Changes<R>, void> {
  const { signal, onStatus } = options;
  let after = options.after;
  let backoff = connection.backoff();
  for (;;) {
    const node = connection.node;
    const request = { path: pathOf(view, options, after), signal, silenceMs: SILENCE_MS };
    let acceptedAt = Infinity;
    let key: string[] | null = null;
    // Changes wait here for their frontier, and are discarded if the connection breaks before it.
    let changes: Change<R>[] = [];
    try {
      for await (const { event, data, id } of serverEvents(connection.read(node, request))) {
        signal?.throwIfAborted();
        if (event === "failure") throw new AlluviumError(parse<{ error: ErrorBody }>(data).error);
        if (event === "columns") {
          key = keyOf(parse<ColumnsBody>(data));
          acceptedAt = performance.now();
          onStatus?.("live");
        }
        if (event !== "changes") continue;

        for (const { _change: type, ...row } of parse<{ rows: Row[] }>(data).rows) {
          changes.push({ type, row } as Change<R>);
        }
        if (id === "") continue;

        yield { changes, frontier: id, isSnapshot: after === undefined, key };
        changes = [];
        after = id;
        backoff = connection.backoff();
      }
      const message = "the node has ended the subscription";
      throw new AlluviumError({ code: CONNECTION_FAILURE, message });
    } catch (error) {
      if (signal?.aborted) return;
      if (!(error instanceof AlluviumError)) throw error;
      if (error.code === CANNOT_RESUME) after = undefined;
      else if (isTransient(error)) connection.leave(node);
      else throw error;

      if (acceptedAt + STABLE_MS < performance.now()) backoff = connection.backoff();
      onStatus?.("reconnecting");
      await backoff.wait(error, signal);
    }
  }
}

function pathOf(view: string, options: SubscribeOptions, from = "snapshot"): string {
  const query = new URLSearchParams({ from, resume: "true" });
  if (options.where) query.set("where", options.where);
  if (options.parameters) query.set("parameters", stringify(options.parameters));
  return `/v1/views/${encodeURIComponent(view)}/changes?${query}`;
}

function keyOf({ columns, by_groups }: ColumnsBody): string[] | null {
  const key = columns.filter((column) => column.key).map((column) => column.name);
  // The first column is `_change`.
  const isWholeRow = key.length === columns.length - 1;
  return isWholeRow && !by_groups ? null : key;
}

/** Splits a response into server-sent events. A node writes each field on one line. */
async function* serverEvents(chunks: AsyncIterable<string>) {
  let rest = "";
  for await (const chunk of chunks) {
    rest += chunk;
    if (!chunk.includes("\n")) continue;
    const blocks = rest.split("\n\n");
    rest = blocks.pop() ?? "";
    for (const block of blocks) {
      const lines = block.split("\n");
      const field = (prefix: string) =>
        lines.find((line) => line.startsWith(prefix))?.slice(prefix.length) ?? "";
      yield { event: field("event: "), data: field("data: "), id: field("id: ") };
    }
  }
}
