// Appending batches exactly once.
import { isTransient } from "./connection.js";
import { hex, stringify } from "./json.js";
/** The longest wait for one attempt to append a batch. */
const ATTEMPT_MS = 30_000;
/**
 * Numbers its batches, so that the cluster stores each of them once however often it is sent.
 * After a restart, a named producer must give each sequence the same rows as before.
 */
export class Producer {
    name;
    #connection;
    #path;
    #sequence;
    #previous = Promise.resolve();
    constructor(connection, stream, options) {
        this.name = options.name ?? anonymousName();
        this.#connection = connection;
        this.#path = `/v1/streams/${encodeURIComponent(stream)}/events`;
        this.#sequence = options.sequence ?? 0;
    }
    /** The sequence of the first batch that has not been acknowledged. */
    get sequence() {
        return this.#sequence;
    }
    /**
     * Appends one batch, after those of earlier calls, and resolves when it is durable.
     *
     * Once a batch has failed, all later ones fail with its error. Other rows under its sequence
     * could be taken for a duplicate, and so be lost.
     */
    send(rows) {
        const body = stringify(rows);
        const ack = this.#previous.then(() => this.#append(body));
        this.#previous = ack;
        return ack;
    }
    async #append(body) {
        const sequence = this.#sequence;
        const headers = { "alluvium-producer": this.name, "alluvium-sequence": String(sequence) };
        const request = { path: this.#path, body, headers, silenceMs: ATTEMPT_MS };
        const ack = await this.#connection.call(request, isTransient);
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
function anonymousName() {
    return `ingest-${hex(crypto.getRandomValues(new Uint8Array(8)))}`;
}
