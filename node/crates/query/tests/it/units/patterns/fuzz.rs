//! Fuzz target for the translators of regular expressions and `SIMILAR TO` patterns.

use alluvium_functions::text::patterns::matcher::Matcher;
use alluvium_functions::text::patterns::similar;
use alluvium_functions::text::patterns::translate::translate;
use cluster_fuzz::Target;

const SEEDS: [&str; 6] = [
    r"^(?:a|ab)+?[^]x-z[:digit:]]{1,2}\.(é)?.*$",
    r"(?ix) \ma \x41 \u00e9 \cA \012 # a remark",
    r"***=a.b",
    r"[[.-.][=a=]\d+--]b(?#remark)[[:>:]]\Z",
    r#"%\"(a|b)+\"_[%^]]\%"#,
    r"a{2}{b\y\Y|",
];

const WORDS: [&[u8]; 10] =
    [b"(?", b"[:", b":]", b"[^", b"\\", b"\\\"", b"{1,", b"*?", b".*$", b"|"];

const TEXT: &str = "ab é.\nA1]";

#[test]
fn pattern() {
    let seeds = SEEDS.map(|pattern| pattern.as_bytes().to_vec()).to_vec();
    let target = Target::new("pattern", env!("CARGO_MANIFEST_DIR")).words(&WORDS);
    // The compiler stops at a fixed size, whatever the length of the pattern.
    target.input_bytes_max(128).heap(1 << 10, 128 << 20).run(seeds, |input| {
        let pattern = String::from_utf8_lossy(input);
        let similar = similar::to_regex(&pattern, "\\").unwrap_or_default();
        for matcher in [&*pattern, &similar].into_iter().flat_map(|it| Matcher::compile(it, "")) {
            let mut end = None;
            for found in matcher.matches(TEXT, 0) {
                assert!(end <= Some(found.range.start) && TEXT.get(found.range.clone()).is_some());
                end = Some(found.range.end);
            }
            assert_eq!(end.is_some(), matcher.is_match(TEXT));
        }
        let literal = translate(&pattern, "q").unwrap().regex;
        let literal = regex::Regex::new(&literal).unwrap();
        assert_eq!(literal.find(&pattern).map(|found| found.as_str()), Some(&*pattern));
    });
}
