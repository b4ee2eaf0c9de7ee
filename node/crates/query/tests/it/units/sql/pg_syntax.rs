//! The rewriting of PostgreSQL's own syntax.

use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::parser::pg_syntax::rewrite;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

fn plain(sql: &str) -> String {
    let tokens = Tokenizer::new(&Sql, sql).tokenize_with_location().unwrap();
    let is_space = |token: &TokenWithSpan| matches!(token.token, Token::Whitespace(_));
    let tokens = tokens.into_iter().filter(|token| !is_space(token)).collect();
    let texts = rewrite(tokens).into_iter().map(|token| token.token.to_string());
    texts.collect::<Vec<_>>().join(" ").trim().to_string()
}

#[test]
fn postgres_syntax_is_rewritten() {
    let cases = [
        ("pg_catalog.format_type(a, b)", "format_type ( a , b )"),
        ("SELECT * FROM pg_catalog.pg_class", "SELECT * FROM pg_catalog . pg_class"),
        ("a OPERATOR(pg_catalog.~) '^x$' COLLATE pg_catalog.default", "a ~ '^x$'"),
        ("a::pg_catalog.regtype::pg_catalog.text", "a :: regtype :: text"),
        ("x = current_schema AND y", "x = current_schema ( ) AND y"),
        ("CAST(a AS REGPROC)", "CAST ( a AS TEXT )"),
        ("EXISTS (SELECT FROM t)", "EXISTS ( SELECT 1 FROM t )"),
        ("SELECT name AS name FROM t", "SELECT name AS name FROM t"),
        ("(SELECT a AS name)", "( SELECT a AS name )"),
        ("CAST((SELECT a AS name) AS name)", "CAST ( ( SELECT a AS name ) AS TEXT )"),
    ];
    for (sql, wanted) in &cases {
        assert_eq!(plain(sql), *wanted, "{sql}");
    }
}
