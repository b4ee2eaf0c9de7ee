//! The dialect that counts the steps of the parser.

#[test]
fn every_method_of_the_dialect_is_forwarded() {
    let dialect = include_str!("../../../../../formats/src/sql/dialect.rs");
    let metered = include_str!("../../../../../sql/src/limits/parsing.rs");
    let names = dialect.split(" fn ").skip(1).filter_map(|rest| rest.split_once("(&self"));
    let names: Vec<&str> = names.map(|(name, _)| name).collect();
    assert!(names.contains(&"prec_value"));
    for name in names {
        assert!(metered.contains(name), "{name} is not forwarded");
    }
}
