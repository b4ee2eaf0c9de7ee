// Live queries: a copy of a view's rows, which a subscription keeps current.
export async function* live(subscription) {
    const copiesByKey = new Map();
    for await (const { changes, frontier, isSnapshot, key } of subscription) {
        if (isSnapshot)
            copiesByKey.clear();
        else if (changes.length === 0)
            continue;
        for (const { type, row } of changes) {
            const id = JSON.stringify(key?.map((column) => row[column]) ?? row);
            // A change with a key replaces the row that had the key.
            const copies = key ? [] : (copiesByKey.get(id) ?? []);
            if (type === "upsert")
                copies.push(row);
            else
                copies.pop();
            if (copies.length === 0)
                copiesByKey.delete(id);
            else
                copiesByKey.set(id, copies);
        }
        yield { rows: [...copiesByKey.values()].flat(), frontier };
    }
}
