//! Fuzz target for the text of bytes. No input may cause a panic, and both formats read back.

use alluvium_dialect::bytea::parse;
use cluster_fuzz::Target;

const SEEDS: [&str; 4] = ["\\xCAfe 00", "a\\\\b\\001\\377", "\\400\\x", "é\\"];

#[test]
fn bytea_text() {
    let seeds = SEEDS.map(|seed| seed.as_bytes().to_vec()).to_vec();
    let target = Target::new("bytea_text", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
    target.words(&[b"\\x", b"\\\\", b"\\377"]).run(seeds, |bytes| {
        if let Ok(text) = std::str::from_utf8(bytes)
            && let Ok(parsed) = parse(text)
        {
            assert!(parsed.len() <= text.len());
        }
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(parse(&format!("\\x{hex}")).unwrap(), bytes);
        let octal: String = bytes.iter().map(|byte| format!("\\{byte:03o}")).collect();
        assert_eq!(parse(&octal).unwrap(), bytes);
    });
}
