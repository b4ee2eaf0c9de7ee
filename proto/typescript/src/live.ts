// Live queries: a copy of a view's rows, which a subscription keeps current.

import type { Row } from "./json.js";
import type { Changes, SubscribeOptions } from "./subscription.js";

export type LiveOptions = Omit<SubscribeOptions, "after">;

export interface LiveResult<R = Row> {
  /** All rows that match the condition, in no particular order. */
  rows: R[];
  frontier: string;
}

export async function* live<R>(
  subscription: AsyncIterable<Changes<R>>,
): AsyncGenerator<LiveResult<R>, void> {
  const copiesByKey = new Map<string, R[]>();
  for await (const { changes, frontier, isSnapshot, key } of subscription) {
    if (isSnapshot) copiesByKey.clear();
    else if (changes.length === 0) continue;

    for (const { type, row } of changes) {
      const id = JSON.stringify(key?.map((column) => (row as Row)[column]) ?? row);
      // A change with a key replaces the row that had the key.
      const copies = key ? [] : (copiesByKey.get(id) ?? []);
      if (type === "upsert") copies.push(row);
      else copies.pop();

      if (copies.length === 0) copiesByKey.delete(id);
      else copiesByKey.set(id, copies);
    }
    yield { rows: [...copiesByKey.values()].flat(), frontier };
  }
}
