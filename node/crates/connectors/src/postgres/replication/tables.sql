-- What replication needs to know of some tables. The caller replaces the names with a dollar sign.
-- It reads only catalogs, so it waits for no lock on a table.
WITH RECURSIVE members (root, oid, attached) AS (
    SELECT oid, oid, '' FROM pg_class WHERE oid = ANY ($TABLES)
    UNION ALL
    SELECT m.root, i.inhrelid, i.xmin::text
    FROM members m JOIN pg_inherits i ON i.inhparent = m.oid
    JOIN pg_class c ON c.oid = i.inhrelid AND c.relispartition
), keys AS (
    SELECT i.indrelid, i.indexrelid, i.indisprimary, i.indisreplident,
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = i.indrelid
            AND attnum = ANY ((i.indkey::int2[])[:i.indnkeyatts - 1]) ORDER BY attnum) AS names
    FROM pg_index i
    WHERE i.indrelid IN (SELECT oid FROM members) AND (i.indisprimary OR i.indisreplident)
        AND i.indimmediate AND i.indisvalid
), leaves AS (
    SELECT m.root, c.oid, c.relreplident = 'f' AS is_full, coalesce(k.names, '{}') AS logged,
        c.relkind = 'r' AND c.relpersistence = 'p' AS is_logged
    FROM members m JOIN pg_class c ON c.oid = m.oid AND c.relkind <> 'p'
    LEFT JOIN keys k ON k.indrelid = c.oid
        AND CASE c.relreplident WHEN 'd' THEN k.indisprimary WHEN 'i' THEN k.indisreplident END
), types (root, oid) AS (
    -- The types that users have defined, each with all those that it consists of.
    SELECT atttypid, atttypid FROM pg_attribute WHERE attrelid = ANY ($TABLES) AND atttypid >= 16384
    UNION
    SELECT types.root, part.oid FROM types JOIN pg_type t USING (oid), LATERAL (
        VALUES (t.typbasetype), (t.typelem)
        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid
        UNION ALL SELECT rngsubtype FROM pg_range WHERE rngtypid = t.oid
    ) part (oid) WHERE part.oid >= 16384
), spellings AS MATERIALIZED (
    SELECT types.root, string_agg(part.version, ',' ORDER BY part.version COLLATE "C") AS version
    FROM types JOIN pg_type t USING (oid), LATERAL (
        SELECT e.oid || ':' || e.xmin FROM pg_enum e WHERE enumtypid = t.oid
        UNION ALL SELECT attnum || ':' || atttypid FROM pg_attribute WHERE attrelid = t.typrelid
    ) part (version) GROUP BY 1
)
SELECT c.oid, json_build_object(
    'file', c.relfilenode::text,
    'is_partitioned', c.relkind = 'p',
    'has_children', c.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid),
    'is_logged', NOT EXISTS (SELECT FROM leaves WHERE root = c.oid AND NOT is_logged),
    'is_full', NOT EXISTS (SELECT FROM leaves WHERE root = c.oid AND NOT is_full),
    'not_full', ARRAY(SELECT oid::regclass FROM leaves WHERE root = c.oid AND NOT is_full LIMIT 10),
    'can_lock', has_table_privilege(c.oid, 'SELECT'),
    'is_owned', pg_has_role(c.relowner, 'USAGE'),
    'hides_rows', row_security_active(c.oid),
    -- From version 18 on, an update fails if the identity has a column that is not published.
    'has_unpublished_identity', current_setting('server_version_num')::int >= 180000 AND EXISTS (
        SELECT FROM pg_attribute a, leaves l
        WHERE a.attrelid = c.oid AND l.root = c.oid AND (l.is_full OR a.attname = ANY (l.logged))
            AND (attgenerated = 'v' OR attgenerated = 's' AND to_jsonb(p) ->> 'pubgencols' <> 's')),
    'members', ARRAY(SELECT oid::int8 FROM members WHERE root = c.oid),
    'is_within_another', EXISTS (SELECT FROM members WHERE oid = c.oid AND root <> c.oid),
    'partitions', (
        SELECT string_agg(concat_ws(':', oid, attached, relfilenode), ',' ORDER BY oid)
        FROM members JOIN pg_class USING (oid) WHERE root = c.oid AND oid <> c.oid),
    'keys', (
        SELECT json_agg(json_build_object('index', indexrelid::text, 'names', names)
            ORDER BY indisprimary DESC)
        FROM keys WHERE indrelid = c.oid),
    -- Null unless all changes are published under this table's name.
    'membership', CASE
        WHEN p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate
            AND (p.pubviaroot OR c.relkind <> 'p')
            AND NOT (p.pubviaroot AND above.is_published)
        THEN p.xmin || ':' || CASE WHEN p.puballtables THEN 'all:' || heap.version ELSE coalesce(
            (SELECT min(n.oid) || ':' || heap.version || ':' || heap.placed FROM $SCHEMAS n
                WHERE pnpubid = p.oid AND pnnspid = c.relnamespace),
            (SELECT r.oid::text FROM pg_publication_rel r
                WHERE prpubid = p.oid AND prrelid = c.oid AND to_jsonb(r) ->> 'prqual' IS NULL),
            CASE WHEN above.is_published THEN 'above:' || heap.version || ':' || (
                SELECT string_agg(concat_ws(':', i.xmin, r.oid, n.oid), ',' ORDER BY own.oid)
                FROM pg_partition_ancestors(c.oid) a JOIN pg_class own ON own.oid = a.relid
                LEFT JOIN pg_inherits i ON inhrelid = own.oid
                LEFT JOIN pg_publication_rel r ON prpubid = p.oid AND prrelid = own.oid
                LEFT JOIN $SCHEMAS n ON pnpubid = p.oid AND pnnspid = own.relnamespace) END) END
        END,
    'columns', (
        SELECT json_object_agg(a.attname, json_build_object(
            'version', a.xmin::text,
            'spelling', concat((SELECT version FROM spellings WHERE root = a.atttypid), '/', d.oid),
            'collate', 'COLLATE ' || nullif(a.attcollation, 0)::regcollation,
            'is_readable', has_column_privilege(c.oid, a.attnum, 'SELECT')
                AND has_schema_privilege(c.relnamespace, 'USAGE'),
            'is_identity', NOT EXISTS (
                SELECT FROM leaves WHERE root = c.oid AND NOT is_full AND a.attname <> ALL (logged)),
            'is_withheld', a.attnum <> ALL (listed.numbers),
            'inputs', ARRAY(
                SELECT m[1]::int FROM regexp_matches(d.adbin::text, ':varattno (\d+)', 'g') m)))
        FROM pg_attribute a
        LEFT JOIN pg_attrdef d ON adrelid = c.oid AND adnum = a.attnum AND a.attgenerated <> ''
        WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped))
FROM pg_class c LEFT JOIN pg_publication p ON p.pubname = $PUBLICATION
LEFT JOIN LATERAL (
    SELECT translate(to_jsonb(r) ->> 'prattrs', '[]', '{}')::int2[] AS numbers
    FROM pg_publication_rel r WHERE prpubid = p.oid AND prrelid = c.oid OFFSET 0
) listed ON true
CROSS JOIN LATERAL (
    -- A table that its publication does not list by name can leave it for a while, by being
    -- unlogged or in another schema. SET LOGGED replaces the TOAST table, which TRUNCATE and
    -- VACUUM FULL keep. Without one, only the new file tells.
    SELECT coalesce(nullif(c.reltoastrelid, 0), c.relfilenode)::text AS version, concat((
        SELECT min(xmin::text) FROM pg_depend WHERE classid = 'pg_class'::regclass
            AND objid = c.oid AND refclassid = 'pg_namespace'::regclass)) AS placed
) heap
CROSS JOIN LATERAL (
    SELECT c.relispartition AND EXISTS (
        SELECT FROM pg_partition_ancestors(c.oid) a JOIN pg_class parent ON parent.oid = a.relid
        WHERE parent.oid <> c.oid AND (p.puballtables
            OR parent.oid IN (SELECT prrelid FROM pg_publication_rel WHERE prpubid = p.oid)
            OR parent.relnamespace IN (SELECT pnnspid FROM $SCHEMAS n WHERE pnpubid = p.oid))
    ) AS is_published
) above
WHERE c.oid = ANY ($TABLES)
