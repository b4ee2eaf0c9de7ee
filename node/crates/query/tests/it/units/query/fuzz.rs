//! Fuzz target for the scan that turns literals into parameters.

use alluvium_core::schema::ColumnType;
use alluvium_formats::sql::dialect::Sql;
use alluvium_query::testing::internals::parameterize;
use cluster_fuzz::Target;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};

/// Statements, and their texts with placeholders.
const CASES: [(&str, Option<&str>); 10] = [
    ("UPDATE t1 SET a = a + -12 WHERE k=3;", Some("UPDATE t1 SET a = a + $1 WHERE k=$2;")),
    ("update t set a = a -1, b = b - -2", Some("update t set a = a -$1, b = b - $2")),
    ("INSERT INTO \"t 1\" VALUES (-1,'é 2', '')", Some("INSERT INTO \"t 1\" VALUES ($1,$2, $3)")),
    ("SELECT date, DATE '2026-01-31', dates 'a'", Some("SELECT date, $1, dates $2")),
    ("SELECT TIMESTAMP 'a''b'", None),
    ("SELECT 1.5", None),
    ("SELECT x'0f'", None),
    ("SELECT 'a''b'", None),
    ("SELECT a --1", None),
    ("CREATE USER ann PASSWORD 'secret'", None),
];

fn tokens(sql: &str) -> Option<Vec<Token>> {
    Tokenizer::new(&Sql, sql).tokenize().ok()
}

#[test]
fn literals() {
    for (sql, expected) in CASES {
        assert_eq!(parameterize(sql).map(|(text, _)| text).as_deref(), expected);
    }
    let seeds = CASES.map(|(sql, _)| sql.as_bytes().to_vec()).to_vec();
    let target = Target::new("literals", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
    let target = target.heap(4 << 10, 1 << 20);
    target.words(&[b" -", b"'", b"\"", b"$1", b"1e5", b"/*"]).run(seeds, |bytes| {
        let sql = String::from_utf8_lossy(bytes);
        let Some((text, parameters)) = parameterize(&sql) else { return };

        // With the values in place again, the tokens are those of the statement.
        let restore = |token: Token| {
            let Token::Placeholder(name) = &token else { return vec![token] };
            let parameter = &parameters[name[1..].parse::<usize>().unwrap() - 1];
            let value = parameter.text.clone().unwrap();
            match parameter.column_type {
                ColumnType::Text => vec![Token::SingleQuotedString(value)],
                ColumnType::BigInt => tokens(&value).unwrap(),
                _ => tokens(&format!("{} '{value}'", parameter.column_type)).unwrap(),
            }
        };
        // A parameter does not keep the case of its type's name.
        let is_type = |word: &str| {
            ["DATE", "TIMESTAMP", "TIMESTAMPTZ"].iter().any(|name| name.eq_ignore_ascii_case(word))
        };
        let folded = |token: Token| match token {
            Token::Word(word) if word.quote_style.is_none() && is_type(&word.value) => {
                word.value.to_ascii_uppercase()
            }
            other => format!("{other:?}"),
        };
        let restored = tokens(&text).map(|all| all.into_iter().flat_map(restore).map(folded));
        let original = tokens(&sql).map(|all| all.into_iter().map(folded));
        assert_eq!(restored.map(Vec::from_iter), original.map(Vec::from_iter), "{text}");
    });
}
