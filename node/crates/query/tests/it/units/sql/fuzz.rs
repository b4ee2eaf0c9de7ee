//! Fuzz targets for our own parsers and rewrites of tokens. No input may cause a panic.

use alluvium_sql::parser::literal_rows::{CellValue, scan};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::system_time::{MARKER, mark};
use alluvium_sql::parser::{parse, tokens};
use cluster_fuzz::Target;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

const START: &str = "SELECT 1 FROM e JOIN t";
const CLAUSE: &str = "FOR SYSTEM_TIME AS OF";

/// What follows the clause, and what takes the place of both unless they are refused.
const CASES: [(&str, Option<&str>); 9] = [
    ("e.at p ON a = b", Some("p ON system_time_as_of(e.at) AND a = b")),
    ("s.e.at USING (a)", Some("USING (system_time_as_of.s.e.at, a)")),
    ("PROCTIME() AS p ON a", Some("AS p ON system_time_as_of(NULL) AND a")),
    ("_appended_at USING (a)", Some("USING (system_time_as_of, a)")),
    (
        "at ON a JOIN u FOR SYSTEM_TIME AS OF at ON b",
        Some("ON system_time_as_of(at) AND a JOIN u ON system_time_as_of(at) AND b"),
    ),
    ("now() ON a", None),
    ("e.at AS p q ON a", None),
    ("e.at USING", None),
    ("", None),
];

const WORDS: [&[u8]; 7] =
    [b" FOR SYSTEM_TIME AS OF ", b" PROCTIME()", b" ON ", b" USING ", b" AS ", b".", b"("];

fn marked(tokens: &[Token]) -> Option<Vec<Token>> {
    let marked = mark(tokens.iter().cloned().map(TokenWithSpan::wrap).collect()).ok()?;
    Some(marked.into_iter().map(|token| token.token).collect())
}

#[test]
fn system_time() {
    let mut seeds = Vec::new();
    for (rest, expected) in CASES {
        let sql = format!("{START} {CLAUSE} {rest}");
        let expected = expected.map(|rest| tokens(&format!("{START} {rest}")).unwrap());
        assert_eq!(marked(&tokens(&sql).unwrap()), expected, "{sql}");
        seeds.push(sql.into_bytes());
    }

    let target = Target::new("system_time", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
    target.heap(4 << 10, 16 << 20).words(&WORDS).run(seeds, |bytes| {
        let sql = String::from_utf8_lossy(bytes);
        // Success and failure are both acceptable.
        let _ = parse(&sql, Placeholders::NONE);

        // The rewrite adds no length, and drops no clause without leaving its marker.
        let Ok(before) = tokens(&sql) else { return };
        let Some(after) = marked(&before) else { return };
        assert!(after.len() <= before.len());
        assert!(after == before || after.contains(&Token::make_word(MARKER, None)));
    });
}

#[test]
fn functions_and_markers() {
    let seeds = [
        "CREATE FUNCTION s.f(a int DEFAULT 1, text) RETURNS SETOF t LANGUAGE sql AS $$ SELECT 1 $$",
        "CREATE OR REPLACE FUNCTION f() RETURNS TABLE (a int) STRICT RETURN 'é'",
        "DROP FUNCTION IF EXISTS f(int), g CASCADE",
        "SELECT sum(a) OVER (ROWS 1 PRECEDING EXCLUDE TIES) FROM t ASOF LEFT JOIN u ON a >= b",
        "WITH s AS (DELETE FROM u) MERGE INTO t USING s ON a WHEN NOT MATCHED THEN DO NOTHING",
    ];
    for seed in seeds {
        parse(seed, Placeholders::NONE).unwrap();
    }
    let target =
        Target::new("functions_and_markers", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
    target.heap(4 << 10, 16 << 20).run(Vec::from(seeds.map(Vec::<u8>::from)), |bytes| {
        let _ = parse(&String::from_utf8_lossy(bytes), Placeholders::NONE);
    });
}

#[test]
fn literal_rows() {
    let seed = r"INSERT INTO t (a, b) VALUES (-1.5e3, 'é''s'::text), ($1, E'\\'), (now(), NULL) x";
    assert_eq!(scan(seed).unwrap().tail, "x");
    let target = Target::new("literal_rows", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
    target.heap(4 << 10, 16 << 20).run(vec![seed.as_bytes().to_vec()], |bytes| {
        let sql = String::from_utf8_lossy(bytes);
        let Some(rows) = scan(&sql) else { return };

        // The tokenizer finds the same strings.
        let Ok(tokens) = tokens(&sql[rows.head.len()..sql.len() - rows.tail.len()]) else { return };
        for cell in rows.columns.iter().flatten() {
            if let CellValue::Text(text) = &cell.value {
                let kinds = [Token::SingleQuotedString, Token::EscapedStringLiteral];
                assert!(kinds.iter().any(|kind| tokens.contains(&kind(text.to_string()))));
            }
        }
    });
}
