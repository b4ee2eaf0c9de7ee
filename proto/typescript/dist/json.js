// JSON that keeps the digits of BIGINT and NUMERIC values.
/** Parses JSON. A number that a double would round becomes a string. */
export function parse(text) {
    // A double holds any 15 digits.
    if (!/[\d.]{16}/.test(text))
        return JSON.parse(text);
    let isInString = false;
    const exact = text.replace(/\\.|"|-?\d[\d.eE+-]{15,}/g, (token) => {
        if (token === '"')
            isInString = !isInString;
        else if (!isInString && isRounded(token))
            return `"${token}"`;
        return token;
    });
    return JSON.parse(exact);
}
/** Encodes a value in the forms that a node accepts. */
export function stringify(value) {
    return JSON.stringify(value, function (key, converted) {
        // `converted` is the result of `toJSON`, which a Buffer and a Date have.
        const original = this[key];
        if (original instanceof Uint8Array)
            return `\\x${hex(original)}`;
        if (original instanceof Date)
            return original.toISOString();
        if (typeof original === "bigint")
            return String(original);
        if (typeof original === "number" && !Number.isFinite(original))
            return String(original);
        return converted;
    });
}
export function hex(bytes) {
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
function isRounded(number) {
    // Only doubles are sent with an exponent.
    if (/e/i.test(number))
        return false;
    const digits = (text) => text.replace(/e.*|\D/g, "").replace(/^0+|0+$/g, "");
    return digits(number) !== digits(String(Number(number)));
}
