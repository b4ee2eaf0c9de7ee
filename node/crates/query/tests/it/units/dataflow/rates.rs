//! The rates of changes.

use std::time::Duration;

use alluvium_dataflow::rates::Rates;

#[test]
fn a_steady_rate_is_approached_and_fades() {
    let mut rates = Rates::default();
    (0..1_000).for_each(|step| rates.add(&[50, 0], Duration::from_millis(100 * step)));
    let at =
        |seconds| Vec::from_iter(rates.per_second(Duration::from_secs(seconds)).map(f64::round));
    assert_eq!([at(100), at(200)], [[497.0, 0.0], [0.0, 0.0]]);
}
