//! Minimal versions of the catalog queries that tools and drivers send.

use crate::world::World;

const PATH: &str = "string_to_array(current_setting('search_path'), ',')";

#[tokio::test]
async fn tools_find_streams_columns_and_types() {
    let world = World::new();
    world.csv("CREATE STREAM sales (at TIMESTAMPTZ NOT NULL, price NUMERIC(9, 2))").await;
    let on_path = format!(
        "IN (SELECT CASE WHEN trim(path[n]) = '\"$user\"' THEN user ELSE trim(path[n]) END FROM \
         generate_series(array_lower({PATH}, 1), array_upper({PATH}, 1)) AS n, {PATH} path)"
    );
    let cases = [
        (
            "SELECT table_name FROM information_schema.tables \
             ORDER BY CASE WHEN table_schema ON_PATH THEN 0 ELSE 1 END, 1 LIMIT 1",
            "sales\n",
        ),
        (
            "SELECT ordinal_position, columns.data_type, is_nullable, numeric_precision, \
             numeric_scale FROM information_schema.columns WHERE table_schema ON_PATH \
             AND table_name = (parse_ident('\"a.b\".Sales'))[2] ORDER BY 1",
            "1,timestamp with time zone,NO,,\n2,numeric,YES,9,2\n",
        ),
        ("SELECT * FROM generate_series(1, array_upper(current_schemas(true), 1))", "1\n2\n"),
        (
            "SELECT oid FROM pg_type WHERE typinput = 'pg_catalog.array_in'::regproc AND typelem = 25",
            "1009\n",
        ),
        (
            "SELECT min(word) FROM pg_catalog.pg_get_keywords() WHERE word <> ALL ('{all}'::text[])",
            "analyse\n",
        ),
        (
            "SELECT relname, pg_total_relation_size(oid) FROM pg_class WHERE relnamespace = 2200",
            "sales,\n",
        ),
    ];
    for (sql, expected) in cases {
        assert_eq!(world.rows(&sql.replace("ON_PATH", &on_path)).await, expected, "{sql}");
    }
}

#[tokio::test]
async fn drivers_find_the_version_types_and_view_definitions() {
    let world = World::new();
    world.script("CREATE STREAM s (n INT); CREATE VIEW v AS SELECT n FROM s").await;
    assert!(world.csv("SELECT version()").await.starts_with("version\nPostgreSQL 15.0 ("));
    for (sql, expected) in [
        (
            "SELECT typreceive FROM pg_type WHERE (typreceive != 0 OR typsend != 0) \
             AND oid IN (20, 1184, 2950, 2951) ORDER BY oid",
            "int8recv\ntimestamptz_recv\nuuid_recv\narray_recv\n",
        ),
        ("SELECT pg_get_viewdef('v')", " SELECT n FROM s;\n"),
        ("SELECT pg_get_viewdef('v'::regclass, true)", " SELECT n FROM s;\n"),
        (
            "SELECT relname, pg_get_viewdef(oid) FROM pg_class WHERE relnamespace = 2200 ORDER BY 1",
            "s,\nv, SELECT n FROM s;\n",
        ),
        (
            "SELECT pg_size_pretty(10239), pg_size_pretty(10240), pg_size_pretty(-20447232)",
            "10239 bytes,10 kB,-20 MB\n",
        ),
    ] {
        assert_eq!(world.rows(sql).await, expected, "{sql}");
    }
}
