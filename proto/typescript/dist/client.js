// The client, and its SQL statements.
import { Connection, isRefusal, isTransient } from "./connection.js";
import { stringify } from "./json.js";
import { live } from "./live.js";
import { Producer } from "./producer.js";
import { subscribe } from "./subscription.js";
/** The time that a node gets to report a statement's timeout before it counts as lost. */
const TIMEOUT_GRACE_MS = 5000;
export class Client {
    #connection;
    /** Takes the HTTP addresses of one or more nodes, or that of a proxy in front of them. */
    constructor(urls, options = {}) {
        this.#connection = new Connection([urls].flat(), options);
    }
    /** Runs a statement. One that may write is not sent again if its outcome is unknown. */
    async query(sql, parameters = [], { signal, timeoutMs } = {}) {
        const body = stringify({ sql, parameters, timeout_ms: timeoutMs });
        const silenceMs = timeoutMs ? timeoutMs + TIMEOUT_GRACE_MS : undefined;
        const request = { path: "/v1/sql", body, signal, silenceMs };
        const retries = onlyReads(sql) ? isTransient : isRefusal;
        return resultOf(await this.#connection.call(request, retries));
    }
    /** Runs statements as one transaction, and runs it again after a conflict or a deadlock. */
    async transaction(statements, { signal } = {}) {
        const request = { path: "/v1/transaction", body: stringify({ statements }), signal };
        const body = await this.#connection.call(request, isRefusal);
        return body.results.map(resultOf);
    }
    /** Returns a producer that appends to a stream, or upserts into a table, exactly once. */
    producer(stream, options = {}) {
        return new Producer(this.#connection, stream, options);
    }
    /** Yields the changes of a materialized view or table, across the failures of nodes. */
    subscribe(view, options = {}) {
        return subscribe(this.#connection, view, options);
    }
    /** Yields the rows of a materialized view or table, at first and after each change. */
    live(view, options = {}) {
        return live(this.subscribe(view, { ...options, after: undefined }));
    }
}
/** Returns true if the statement certainly writes nothing. */
function onlyReads(sql) {
    return (/^[\s(]*(select|with|values|table|show|describe)\b/i.test(sql) &&
        !/\b(into|update|delete|nextval|setval)\b/i.test(sql));
}
function resultOf({ rows, columns, tag, as_of, notices = [] }) {
    return { rows, columns, tag, frontiers: as_of, notices };
}
