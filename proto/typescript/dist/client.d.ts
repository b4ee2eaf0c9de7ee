import { type ClientOptions } from "./connection.js";
import { type Row, type Value } from "./json.js";
import { type LiveOptions, type LiveResult } from "./live.js";
import { Producer, type ProducerOptions } from "./producer.js";
import { type Changes, type SubscribeOptions } from "./subscription.js";
export interface Column {
    name: string;
    /** The SQL type, such as `NUMERIC(8, 2)`. */
    type: string;
}
export interface Result<R = Row> {
    rows: R[];
    columns: Column[];
    /** The command tag, such as `UPDATE 3`. */
    tag: string;
    /** The offsets that the result reflects, by stream and partition. */
    frontiers: Record<string, Record<string, number>>;
    notices: string[];
}
export interface Statement {
    sql: string;
    /** The values of `$1`, `$2` and so on. */
    parameters?: readonly Value[];
}
export interface QueryOptions {
    signal?: AbortSignal;
    /** The time after which the node cancels the statement. */
    timeoutMs?: number;
}
export declare class Client {
    #private;
    /** Takes the HTTP addresses of one or more nodes, or that of a proxy in front of them. */
    constructor(urls: string | readonly string[], options?: ClientOptions);
    /** Runs a statement. One that may write is not sent again if its outcome is unknown. */
    query<R = Row>(sql: string, parameters?: readonly Value[], { signal, timeoutMs }?: QueryOptions): Promise<Result<R>>;
    /** Runs statements as one transaction, and runs it again after a conflict or a deadlock. */
    transaction(statements: readonly Statement[], { signal }?: Pick<QueryOptions, "signal">): Promise<Result[]>;
    /** Returns a producer that appends to a stream, or upserts into a table, exactly once. */
    producer<R extends object = Row>(stream: string, options?: ProducerOptions): Producer<R>;
    /** Yields the changes of a materialized view or table, across the failures of nodes. */
    subscribe<R = Row>(view: string, options?: SubscribeOptions): AsyncGenerator<Changes<R>>;
    /** Yields the rows of a materialized view or table, at first and after each change. */
    live<R = Row>(view: string, options?: LiveOptions): AsyncGenerator<LiveResult<R>>;
}
