// The client, and its SQL statements.

import { type ClientOptions, Connection, isRefusal, isTransient } from "./connection.js";
import { type Row, type Value, stringify } from "./json.js";
import { type LiveOptions, type LiveResult, live } from "./live.js";
import { Producer, type ProducerOptions } from "./producer.js";
import { type Changes, type SubscribeOptions, subscribe } from "./subscription.js";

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

interface ResultBody<R> extends Pick<Result<R>, "rows" | "columns" | "tag"> {
  as_of: Result["frontiers"];
  notices?: string[];
}

/** The time that a node gets to report a statement's timeout before it counts as lost. */
const TIMEOUT_GRACE_MS = 5000;

export class Client {
  readonly #connection: Connection;

  /** Takes the HTTP addresses of one or more nodes, or that of a proxy in front of them. */
  constructor(urls: string | readonly string[], options: ClientOptions = {}) {
    this.#connection = new Connection([urls].flat(), options);
  }

  /** Runs a statement. One that may write is not sent again if its outcome is unknown. */
  async query<R = Row>(
    sql: string,
    parameters: readonly Value[] = [],
    { signal, timeoutMs }: QueryOptions = {},
  ): Promise<Result<R>> {
    const body = stringify({ sql, parameters, timeout_ms: timeoutMs });
    const silenceMs = timeoutMs ? timeoutMs + TIMEOUT_GRACE_MS : undefined;
    const request = { path: "/v1/sql", body, signal, silenceMs };
    const retries = onlyReads(sql) ? isTransient : isRefusal;
    return resultOf(await this.#connection.call<ResultBody<R>>(request, retries));
  }

  /** Runs statements as one transaction, and runs it again after a conflict or a deadlock. */
  async transaction(
    statements: readonly Statement[],
    { signal }: Pick<QueryOptions, "signal"> = {},
  ): Promise<Result[]> {
    const request = { path: "/v1/transaction", body: stringify({ statements }), signal };
    const body = await this.#connection.call<{ results: ResultBody<Row>[] }>(request, isRefusal);
    return body.results.map(resultOf);
  }

  /** Returns a producer that appends to a stream, or upserts into a table, exactly once. */
  producer<R extends object = Row>(stream: string, options: ProducerOptions = {}): Producer<R> {
    return new Producer(this.#connection, stream, options);
  }

  /** Yields the changes of a materialized view or table, across the failures of nodes. */
  subscribe<R = Row>(view: string, options: SubscribeOptions = {}): AsyncGenerator<Changes<R>> {
    return subscribe<R>(this.#connection, view, options);
  }

  /** Yields the rows of a materialized view or table, at first and after each change. */
  live<R = Row>(view: string, options: LiveOptions = {}): AsyncGenerator<LiveResult<R>> {
    return live(this.subscribe<R>(view, { ...options, after: undefined }));
  }
}

/** Returns true if the statement certainly writes nothing. */
function onlyReads(sql: string): boolean {
  return (
    /^[\s(]*(select|with|values|table|show|describe)\b/i.test(sql) &&
    !/\b(into|update|delete|nextval|setval)\b/i.test(sql)
  );
}

function resultOf<R>({ rows, columns, tag, as_of, notices = [] }: ResultBody<R>): Result<R> {
  return { rows, columns, tag, frontiers: as_of, notices };
}
