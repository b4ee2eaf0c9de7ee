// Appending batches exactly once.

import { type Connection, isTransient } from "./connection.js";
import { type Row, hex, stringify } from "./json.js";

export interface ProducerOptions {
  /**
   * The name under which the cluster remembers the batches across restarts of the program. Only
   * one producer may use a name at a time. The default is a random name, which expires.
   */
  name?: string;
  /** The sequence of the first batch, for a named producer that resumes. The default is 0. */
  sequence?: number;
}

export interface Ack {
  sequence: number;
  /** True if an earlier attempt or run had already stored the batch. */
  duplicate: boolean;
  eventCount: number;
  deadLetterCount: number;
  /** The offsets after the batch, by partition. */
  frontier: Record<string, number>;
  notices: string[];
}

interface AckBody extends Pick<Ack, "duplicate" | "frontier"> {
  event_count: number;
  dead_letter_count: number;
  notices?: string[];
}

/** The longest wait for one attempt to append a batch. */
const ATTEMPT_MS = 30_000;

/**
 * Numbers its batches, so that the cluster stores each of them once however often it is sent.
 * After a restart, a named producer must give each sequence the same rows as before.
 */
export class Producer<R extends object = Row> {
  readonly name: string;
  readonly #connection: Connection;
  readonly #path: string;
  #sequence: number;
  #previous: Promise<unknown> = Promise.resolve();

  constructor(connection: Connection, stream: string, options: ProducerOptions) {
    this.name = options.name ?? anonymousName();
    this.#connection = connection;
    this.#path = `/v1/streams/${encodeURIComponent(stream)}/events`;
    this.#sequence = options.sequence ?? 0;
  }

  /** The sequence of the first batch that has not been acknowledged. */
  get sequence(): number {
    return this.#sequence;
  }

  /**
   * Appends one batch, after those of earlier calls, and resolves when it is durable.
   *
   * Once a batch has failed, all later ones fail with its error. Other rows under its sequence
   * could be taken for a duplicate, and so be lost.
   */
  send(rows: readonly R[]): Promise<Ack> {
    const body = stringify(rows);
    const ack = this.#previous.then(() => this.#append(body));
    this.#previous = ack;
    return ack;
  }

  async #append(body: string): Promise<Ack> {
    const sequence = this.#sequence;
    const headers = { "alluvium-producer": this.name, "alluvium-sequence": String(sequence) };
    const request = { path: this.#path, body, headers, silenceMs: ATTEMPT_MS };
    const ack = await this.#connection.call<AckBody>(request, isTransient);
    this.#sequence += 1;
    return {
      sequence,
      duplicate: ack.duplicate,
      eventCount: ack.event_count,
      deadLetterCount: ack.dead_letter_count,
      frontier: ack.frontier,
      notices: ack.notices ?? [],
    };
  }
}

/** Returns a name of the form whose state the cluster deletes once it is idle. */
function anonymousName(): string {
  return `ingest-${hex(crypto.getRandomValues(new Uint8Array(8)))}`;
}
