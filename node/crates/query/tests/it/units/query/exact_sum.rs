//! The exact sum of doubles.

use alluvium_query::testing::internals::Expansion;

#[test]
fn a_sum_is_rounded_once_in_any_order() {
    let half_step = f64::EPSILON / 2.0;
    let cases: [(&[f64], f64); 6] = [
        (&[1e300, 1.0, -1e300], 1.0),
        (&[0.1; 10], 1.0),
        (&[1.0, half_step], 1.0),
        (&[1.0, half_step, 1e-200], 1.0 + f64::EPSILON),
        (&[2.5, f64::NEG_INFINITY], f64::NEG_INFINITY),
        (&[f64::MAX, f64::MAX], f64::INFINITY),
    ];
    for (values, expected) in cases {
        for first in 0..values.len() {
            let mut sum = Expansion::default();
            values[first..].iter().chain(&values[..first]).for_each(|value| sum.add(*value));
            assert_eq!(sum.total(), expected, "{values:?} from {first}");
        }
    }
}
