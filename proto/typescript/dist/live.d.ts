import type { Row } from "./json.js";
import type { Changes, SubscribeOptions } from "./subscription.js";
export type LiveOptions = Omit<SubscribeOptions, "after">;
export interface LiveResult<R = Row> {
    /** All rows that match the condition, in no particular order. */
    rows: R[];
    frontier: string;
}
export declare function live<R>(subscription: AsyncIterable<Changes<R>>): AsyncGenerator<LiveResult<R>, void>;
