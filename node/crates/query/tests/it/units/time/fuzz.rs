//! Fuzz target for patterns, zones and the text of times. No input may cause a panic.

use alluvium_formats::zone::Zone;
use alluvium_functions::time::input;
use alluvium_functions::time::pattern::{NumberPattern, Pattern, Value};
use arrow::datatypes::IntervalMonthDayNano;
use cluster_fuzz::Target;

/// Each seed is a pattern or a zone, and a text.
const SEEDS: [&str; 10] = [
    "YYYY-MM-DD HH24:MI:SS.US TZH:TZM|2024-03-31 02:30:00.5 -03:30",
    "FMDay, DDth Month Y,YYY \"at\" HH12 A.M. TZ OF|Sunday, 31st March 2024 at 2 P.M.",
    "IYYY-IW-ID J SSSS RM BC|2024-13-7",
    "YYYYDDDHH24MI|20240911230",
    "%Y-%m-%d %H:%M:%S%.f %Z|2024-03-31 02:30:00.5 CET",
    "FMS9G990D009PR|1 year 2.5 mons -3 days 04:05:06 ago",
    "MI999.99th|P1Y2M3DT4H5M6.7S",
    "Europe/Berlin|Mar 31, 2024 2:30 pm PST",
    "<+03>-03:30|20240331T023000.123+0530",
    "-5.5|31-March-0044 24:00 BC",
];

#[test]
fn time_text() {
    let seeds = SEEDS.map(|seed| seed.as_bytes().to_vec()).to_vec();
    let target = Target::new("time_text", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
    target.words(&[b"999999999", b"\"", b"\\", b"FM", "é".as_bytes()]).run(seeds, |bytes| {
        let whole = String::from_utf8_lossy(bytes);
        let (pattern, text) = whole.split_once('|').unwrap_or((&whole, &whole));
        let zone = Zone::parse(pattern).unwrap_or(Zone::UTC);
        assert_eq!(Zone::parse(&zone.name()), Ok(zone));
        // Success and failure are both acceptable.
        let _ = (input::date(text), input::time(text), input::local(text));
        let time = input::instant(text, zone).unwrap_or(i64::MIN);
        let interval = input::interval(text).unwrap_or(IntervalMonthDayNano::MIN);
        let of_times = Pattern::parse(pattern);
        let _ = of_times.read(text);
        for value in [Value::Local(time), Value::Instant(time, zone), Value::Interval(interval)] {
            let _ = of_times.write(value, &mut String::new());
        }
        if let Ok(of_numbers) = NumberPattern::parse(pattern) {
            of_numbers.write_exact(&format!("{}.995", interval.days), &mut String::new());
            of_numbers.write_double(text.parse().unwrap_or(f64::NAN), &mut String::new());
        }
    });
}
