import { type Connection } from "./connection.js";
import { type Row, type Scalar } from "./json.js";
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
export type Change<R = Row> = {
    type: "upsert";
    row: R;
} | {
    type: "remove";
    row: Partial<R>;
};
/** The changes up to a frontier. They contain whole transactions. */
export interface Changes<R = Row> {
    changes: Change<R>[];
    frontier: string;
    /** True if these are all current rows, which replace whatever was received before. */
    isSnapshot: boolean;
    /** The columns that identify a row, or null if each change adds or removes one copy of a row. */
    key: string[] | null;
}
export declare function subscribe<R>(connection: Connection, view: string, options: SubscribeOptions): AsyncGenerator<Changes<R>, void>;
