import { type Connection } from "./connection.js";
import { type Row } from "./json.js";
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
/**
 * Numbers its batches, so that the cluster stores each of them once however often it is sent.
 * After a restart, a named producer must give each sequence the same rows as before.
 */
export declare class Producer<R extends object = Row> {
    #private;
    readonly name: string;
    constructor(connection: Connection, stream: string, options: ProducerOptions);
    /** The sequence of the first batch that has not been acknowledged. */
    get sequence(): number;
    /**
     * Appends one batch, after those of earlier calls, and resolves when it is durable.
     *
     * Once a batch has failed, all later ones fail with its error. Other rows under its sequence
     * could be taken for a duplicate, and so be lost.
     */
    send(rows: readonly R[]): Promise<Ack>;
}
