// Requests to the nodes of a cluster, their errors, and the waits between attempts.
import { parse } from "./json.js";
/** The SQLSTATE of a request that got no complete response, and so has an unknown outcome. */
export const CONNECTION_FAILURE = "08006";
const RETRY_MS = 60_000;
const FIRST_WAIT_MS = 50;
const LONGEST_WAIT_MS = 1000;
export class AlluviumError extends Error {
    name = "AlluviumError";
    /** The SQLSTATE. */
    code;
    /** The position of the error in the statement. */
    position;
    /** The index of the statement that failed in a transaction. */
    statement;
    /** The time after which the node invites the same request again. */
    retryAfterMs;
    constructor(body, options) {
        super(body.message, options);
        this.code = body.code;
        this.position = body.position;
        this.statement = body.statement;
        this.retryAfterMs = body.retry_after_ms;
    }
}
/** Returns true if the request had no effect, and may succeed later or on another node. */
export function isRefusal(error) {
    return error.retryAfterMs !== undefined || ["57P03", "40001", "40P01"].includes(error.code);
}
/** Returns true if an idempotent request should be sent again. */
export function isTransient(error) {
    return isRefusal(error) || [CONNECTION_FAILURE, "40003"].includes(error.code);
}
/** Sends requests to one node until that fails, and then to the next. */
export class Connection {
    #urls;
    #options;
    #current = 0;
    constructor(urls, options) {
        if (urls.length === 0 || !urls.every((url) => /^https?:\/\//.test(url))) {
            throw new TypeError("give the HTTP address of a node, such as http://127.0.0.1:7402");
        }
        this.#urls = urls.map((url) => new URL(url).href.replace(/\/$/, ""));
        this.#options = options;
    }
    /** Returns the JSON of the response. Repeats the request after errors that `retries` accepts. */
    async call(request, retries) {
        const backoff = this.backoff();
        for (;;) {
            const node = this.node;
            try {
                let text = "";
                for await (const chunk of this.read(node, request))
                    text += chunk;
                return parse(text);
            }
            catch (error) {
                if (!(error instanceof AlluviumError))
                    throw error;
                if (isTransient(error))
                    this.leave(node);
                if (!retries(error))
                    throw error;
                await backoff.wait(error, request.signal);
            }
        }
    }
    /** The index of the node in use. */
    get node() {
        return this.#current;
    }
    /** Moves on from a node that has failed, unless another request has already done so. */
    leave(node) {
        if (node === this.#current)
            this.#current = (node + 1) % this.#urls.length;
    }
    backoff() {
        return new Backoff(this.#options.retryMs ?? RETRY_MS);
    }
    /** Sends a request once, and yields the text of its response as it arrives. */
    async *read(node, request) {
        const { path, body, signal, silenceMs } = request;
        const url = this.#urls[node];
        const headers = await this.#headers(request);
        const send = this.#options.fetch ?? fetch;
        signal?.throwIfAborted();
        const attempt = new AbortController();
        const abort = () => attempt.abort();
        signal?.addEventListener("abort", abort);
        // The timer runs only while the node is awaited, so a slow caller does not set it off.
        const watched = (step) => {
            const timer = silenceMs === undefined ? undefined : setTimeout(abort, silenceMs);
            return step.finally(() => clearTimeout(timer));
        };
        try {
            const method = body === undefined ? "GET" : "POST";
            const init = { method, headers, body, signal: attempt.signal };
            const response = await watched(send(`${url}${path}`, init));
            if (!response.ok || !response.body)
                throw await watched(errorOf(response));
            const reader = response.body.getReader();
            const decoder = new TextDecoder();
            for (;;) {
                const { done, value } = await watched(reader.read());
                if (done)
                    return;
                yield decoder.decode(value, { stream: true });
            }
        }
        catch (cause) {
            signal?.throwIfAborted();
            if (cause instanceof AlluviumError)
                throw cause;
            const message = `the connection to ${url} failed: ${String(cause)}`;
            throw new AlluviumError({ code: CONNECTION_FAILURE, message }, { cause });
        }
        finally {
            signal?.removeEventListener("abort", abort);
            abort();
        }
    }
    async #headers(request) {
        const { user, password = "", token } = this.#options;
        const headers = new Headers({ ...this.#options.headers, ...request.headers });
        if (request.body !== undefined)
            headers.set("content-type", "application/json");
        if (token !== undefined) {
            headers.set("authorization", `Bearer ${typeof token === "string" ? token : await token()}`);
        }
        else if (user !== undefined) {
            const bytes = new TextEncoder().encode(`${user}:${password}`);
            headers.set("authorization", `Basic ${btoa(String.fromCharCode(...bytes))}`);
        }
        return headers;
    }
}
/** The growing waits between the attempts of one call. */
export class Backoff {
    #retryMs;
    #deadline;
    #waitMs = FIRST_WAIT_MS;
    constructor(retryMs) {
        this.#retryMs = retryMs;
    }
    /** Waits until the next attempt is due or `signal` aborts. Throws `error` if the time is up. */
    async wait(error, signal) {
        this.#deadline ??= performance.now() + this.#retryMs;
        const waitMs = Math.max(error.retryAfterMs ?? 0, this.#waitMs * (0.5 + Math.random()));
        if (this.#deadline < performance.now() + waitMs)
            throw error;
        this.#waitMs = Math.min(2 * this.#waitMs, LONGEST_WAIT_MS);
        await new Promise((resolve) => {
            const end = () => {
                clearTimeout(timer);
                signal?.removeEventListener("abort", end);
                resolve();
            };
            const timer = setTimeout(end, waitMs);
            signal?.addEventListener("abort", end);
        });
    }
}
async function errorOf(response) {
    const text = await response.text();
    try {
        const { error } = parse(text);
        if (typeof error.code === "string")
            return new AlluviumError(error);
    }
    catch {
        // A proxy has responded in the place of a node.
    }
    const code = response.status < 500 ? "08P01" : CONNECTION_FAILURE;
    return new AlluviumError({ code, message: `status ${response.status}: ${text.slice(0, 200)}` });
}
