//! The substitution of parameters.

use alluvium_core::schema::ColumnType;
use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::{
    Parameter, Placeholders, numeric_of, quoted, without_exponent,
};
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};

fn put(sql: &str, values: &[(ColumnType, Option<&str>)]) -> Result<String, SqlError> {
    let values: Vec<Parameter> = values
        .iter()
        .map(|(column_type, text)| Parameter {
            column_type: column_type.clone(),
            text: text.map(str::to_owned),
        })
        .collect();
    let tokens = Tokenizer::new(&Sql, sql).tokenize_with_location().unwrap();
    let tokens = Placeholders::Values(&values).put_into(tokens)?;
    let texts = tokens.iter().map(|token| match &token.token {
        // A token's `Display` does not escape quotes.
        Token::SingleQuotedString(text) => quoted(text),
        token => token.to_string(),
    });
    Ok(texts.collect::<Vec<_>>().join(" "))
}

#[test]
fn a_value_always_becomes_one_literal() {
    let text = put("$1", &[(ColumnType::Text, Some("'; DROP STREAM a; --"))]).unwrap();
    assert_eq!(text, "'''; DROP STREAM a; --'");
    let text = put("$1", &[(ColumnType::BigInt, Some("1) OR (1=1"))]).unwrap();
    assert_eq!(text, "CAST ( '1) OR (1=1' AS BIGINT )");
    assert!(put("$1", &[(ColumnType::Bytes, Some("\\x0g"))]).is_err());
    let list = ColumnType::List(Box::new(ColumnType::Text));
    let text = put("$1", &[(list, Some("{a,NULL,\"b,\\\"'\"}"))]).unwrap();
    assert_eq!(text, "CAST ( ARRAY [ 'a' , CAST ( NULL AS TEXT ) , 'b,\"''' ] AS TEXT [ ] )");
}

#[test]
fn numbers_keep_their_digits() {
    let numeric = ColumnType::Numeric { precision: 38, scale: 10 };
    let text = put("$1", &[(numeric, Some("-35.95"))]).unwrap();
    assert_eq!(text, "CAST ( '-35.95' AS NUMERIC ( 4 , 2 ) )");
}

#[test]
fn a_number_of_too_many_digits_keeps_those_before_the_point() {
    let numeric = |precision, scale| ColumnType::Numeric { precision, scale };
    let float = "19.989999999999998436805981327779591083526611328125";
    assert_eq!(numeric_of(float), numeric(38, 35));
    assert_eq!(numeric_of(&format!("-0.{}", "9".repeat(38))), numeric(38, 38));
    assert_eq!(numeric_of(&format!("0.{}", "9".repeat(39))), numeric(38, 37));
}

#[test]
fn exponents_are_written_out() {
    for (text, plain) in [
        ("1E-7", "0.0000001"),
        ("-1.25e+3", "-1250"),
        ("12.345E1", "123.45"),
        ("1234.50e-2", "12.3450"),
        ("0E-3", "0.000"),
        ("one", "one"),
    ] {
        assert_eq!(without_exponent(text).unwrap(), plain);
    }
    assert!(without_exponent("1e39").is_err());
}

#[test]
fn a_parameter_without_a_value_is_an_error() {
    assert!(put("$2", &[(ColumnType::Text, None)]).is_err());
    assert!(put("$0", &[]).is_err());
}
