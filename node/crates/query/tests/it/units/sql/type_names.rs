//! The names of types in error messages.

use alluvium_sql::error::type_names::in_sql;

#[test]
fn types_are_renamed_outside_quotes_only() {
    for (message, expected) in [
        ("f(Utf8View, Decimal128(6, 2))", "f(TEXT, NUMERIC(6, 2))"),
        ("Timestamp(µs, \"UTC\") + Timestamp(ns)", "TIMESTAMPTZ + TIMESTAMP"),
        ("List(List(non-null Int32, field: 'x'))", "INTEGER[][]"),
        ("Dictionary(Int32, Utf8) or Struct(\"a)\": Int32)", "TEXT or STRUCT"),
        ("t.a + Int64(1) = Utf8(\"Int64\")", "t.a + 1 = 'Int64'"),
        (
            "can't use 'it's Int64' or \"Utf8\" as Int16",
            "can't use 'it's Int64' or \"Utf8\" as SMALLINT",
        ),
        ("t.Int64, MyInt64, Interval and List(", "t.Int64, MyInt64, Interval and List("),
    ] {
        assert_eq!(in_sql(message), expected);
    }
}
