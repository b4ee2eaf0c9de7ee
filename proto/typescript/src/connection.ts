// Requests to the nodes of a cluster, their errors, and the waits between attempts.

import { parse } from "./json.js";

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
export const CONNECTION_FAILURE = "08006";

const RETRY_MS = 60_000;
const FIRST_WAIT_MS = 50;
const LONGEST_WAIT_MS = 1000;

export class AlluviumError extends Error {
  override readonly name = "AlluviumError";
  /** The SQLSTATE. */
  readonly code: string;
  /** The position of the error in the statement. */
  readonly position?: number;
  /** The index of the statement that failed in a transaction. */
  readonly statement?: number;
  /** The time after which the node invites the same request again. */
  readonly retryAfterMs?: number;

  constructor(body: ErrorBody, options?: ErrorOptions) {
    super(body.message, options);
    this.code = body.code;
    this.position = body.position;
    this.statement = body.statement;
    this.retryAfterMs = body.retry_after_ms;
  }
}

/** Returns true if the request had no effect, and may succeed later or on another node. */
export function isRefusal(error: AlluviumError): boolean {
  return error.retryAfterMs !== undefined || ["57P03", "40001", "40P01"].includes(error.code);
}

/** Returns true if an idempotent request should be sent again. */
export function isTransient(error: AlluviumError): boolean {
  return isRefusal(error) || [CONNECTION_FAILURE, "40003"].includes(error.code);
}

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
export class Connection {
  readonly #urls: string[];
  readonly #options: ClientOptions;
  #current = 0;

  constructor(urls: readonly string[], options: ClientOptions) {
    if (urls.length === 0 || !urls.every((url) => /^https?:\/\//.test(url))) {
      throw new TypeError("give the HTTP address of a node, such as http://127.0.0.1:7402");
    }
    this.#urls = urls.map((url) => new URL(url).href.replace(/\/$/, ""));
    this.#options = options;
  }

  /** Returns the JSON of the response. Repeats the request after errors that `retries` accepts. */
  async call<T>(request: Request, retries: (error: AlluviumError) => boolean): Promise<T> {
    const backoff = this.backoff();
    for (;;) {
      const node = this.node;
      try {
        let text = "";
        for await (const chunk of this.read(node, request)) text += chunk;
        return parse<T>(text);
      } catch (error) {
        if (!(error instanceof AlluviumError)) throw error;
        if (isTransient(error)) this.leave(node);
        if (!retries(error)) throw error;
        await backoff.wait(error, request.signal);
      }
    }
  }

  /** The index of the node in use. */
  get node(): number {
    return this.#current;
  }

  /** Moves on from a node that has failed, unless another request has already done so. */
  leave(node: number): void {
    if (node === this.#current) this.#current = (node + 1) % this.#urls.length;
  }

  backoff(): Backoff {
    return new Backoff(this.#options.retryMs ?? RETRY_MS);
  }

  /** Sends a request once, and yields the text of its response as it arrives. */
  async *read(node: number, request: Request): AsyncGenerator<string, void> {
    const { path, body, signal, silenceMs } = request;
    const url = this.#urls[node];
    const headers = await this.#headers(request);
    const send = this.#options.fetch ?? fetch;

    signal?.throwIfAborted();
    const attempt = new AbortController();
    const abort = () => attempt.abort();
    signal?.addEventListener("abort", abort);

    // The timer runs only while the node is awaited, so a slow caller does not set it off.
    const watched = <T>(step: Promise<T>) => {
      const timer = silenceMs === undefined ? undefined : setTimeout(abort, silenceMs);
      return step.finally(() => clearTimeout(timer));
    };

    try {
      const method = body === undefined ? "GET" : "POST";
      const init = { method, headers, body, signal: attempt.signal };
      const response = await watched(send(`${url}${path}`, init));
      if (!response.ok || !response.body) throw await watched(errorOf(response));

      const reader = response.body.getReader();
      const decoder = new TextDecoder();
      for (;;) {
        const { done, value } = await watched(reader.read());
        if (done) return;
        yield decoder.decode(value, { stream: true });
      }
    } catch (cause) {
      signal?.throwIfAborted();
      if (cause instanceof AlluviumError) throw cause;
      const message = `the connection to ${url} failed: ${String(cause)}`;
      throw new AlluviumError({ code: CONNECTION_FAILURE, message }, { cause });
    } finally {
      signal?.removeEventListener("abort", abort);
      abort();
    }
  }

  async #headers(request: Request): Promise<Headers> {
    const { user, password = "", token } = this.#options;
    const headers = new Headers({ ...this.#options.headers, ...request.headers });
    if (request.body !== undefined) headers.set("content-type", "application/json");
    if (token !== undefined) {
      headers.set("authorization", `Bearer ${typeof token === "string" ? token : await token()}`);
    } else if (user !== undefined) {
      const bytes = new TextEncoder().encode(`${user}:${password}`);
      headers.set("authorization", `Basic ${btoa(String.fromCharCode(...bytes))}`);
    }
    return headers;
  }
}

/** The growing waits between the attempts of one call. */
export class Backoff {
  readonly #retryMs: number;
  #deadline?: number;
  #waitMs = FIRST_WAIT_MS;

  constructor(retryMs: number) {
    this.#retryMs = retryMs;
  }

  /** Waits until the next attempt is due or `signal` aborts. Throws `error` if the time is up. */
  async wait(error: AlluviumError, signal?: AbortSignal): Promise<void> {
    this.#deadline ??= performance.now() + this.#retryMs;
    const waitMs = Math.max(error.retryAfterMs ?? 0, this.#waitMs * (0.5 + Math.random()));
    if (this.#deadline < performance.now() + waitMs) throw error;
    this.#waitMs = Math.min(2 * this.#waitMs, LONGEST_WAIT_MS);

    await new Promise<void>((resolve) => {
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

async function errorOf(response: Response): Promise<AlluviumError> {
  const text = await response.text();
  try {
    const { error } = parse<{ error: ErrorBody }>(text);
    if (typeof error.code === "string") return new AlluviumError(error);
  } catch {
    // A proxy has responded in the place of a node.
  }
  const code = response.status < 500 ? "08P01" : CONNECTION_FAILURE;
  return new AlluviumError({ code, message: `status ${response.status}: ${text.slice(0, 200)}` });
}
