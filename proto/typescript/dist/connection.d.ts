export interface ClientOptions {
    user?: string;
    password?: string;
    /** A bearer token. A function is called for each request, so it can renew the token. */
    token?: string | (() => string | Promise<string>);
    /** Further headers of each request, such as `alluvium-setting`. */
    headers?: Record<string, string>;
    /** How long a failed call goes on trying the nodes in turn. The default is a minute. */
    retryMs?: number;
    /** Replaces the global `fetch`, for example to present a client certificate. */
    fetch?: typeof fetch;
}
/** The `error` object of a response. */
export interface ErrorBody {
    code: string;
    message: string;
    position?: number;
    statement?: number;
    retry_after_ms?: number;
}
/** The SQLSTATE of a request that got no complete response, and so has an unknown outcome. */
export declare const CONNECTION_FAILURE = "08006";
export declare class AlluviumError extends Error {
    readonly name = "AlluviumError";
    /** The SQLSTATE. */
    readonly code: string;
    /** The position of the error in the statement. */
    readonly position?: number;
    /** The index of the statement that failed in a transaction. */
    readonly statement?: number;
    /** The time after which the node invites the same request again. */
    readonly retryAfterMs?: number;
    constructor(body: ErrorBody, options?: ErrorOptions);
}
/** Returns true if the request had no effect, and may succeed later or on another node. */
export declare function isRefusal(error: AlluviumError): boolean;
/** Returns true if an idempotent request should be sent again. */
export declare function isTransient(error: AlluviumError): boolean;
export interface Request {
    path: string;
    /** JSON, which makes the request a POST. */
    body?: string;
    headers?: Record<string, string>;
    signal?: AbortSignal;
    /** The time without a byte from the node after which the connection counts as broken. */
    silenceMs?: number;
}
/** Sends requests to one node until that fails, and then to the next. */
export declare class Connection {
    #private;
    constructor(urls: readonly string[], options: ClientOptions);
    /** Returns the JSON of the response. Repeats the request after errors that `retries` accepts. */
    call<T>(request: Request, retries: (error: AlluviumError) => boolean): Promise<T>;
    /** The index of the node in use. */
    get node(): number;
    /** Moves on from a node that has failed, unless another request has already done so. */
    leave(node: number): void;
    backoff(): Backoff;
    /** Sends a request once, and yields the text of its response as it arrives. */
    read(node: number, request: Request): AsyncGenerator<string, void>;
}
/** The growing waits between the attempts of one call. */
export declare class Backoff {
    #private;
    constructor(retryMs: number);
    /** Waits until the next attempt is due or `signal` aborts. Throws `error` if the time is up. */
    wait(error: AlluviumError, signal?: AbortSignal): Promise<void>;
}
