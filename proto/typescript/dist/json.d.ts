export type Row = Record<string, unknown>;
export type Scalar = null | boolean | number | bigint | string | Date;
export type Value = Scalar | Uint8Array | readonly Value[] | {
    readonly [key: string]: Value;
};
/** Parses JSON. A number that a double would round becomes a string. */
export declare function parse<T>(text: string): T;
/** Encodes a value in the forms that a node accepts. */
export declare function stringify(value: unknown): string;
export declare function hex(bytes: Uint8Array): string;
