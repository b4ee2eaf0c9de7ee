//! Generates the demo's events: taxi trips that follow from their numbers alone.

use std::hash::{DefaultHasher, Hash, Hasher};

use alluvium_core::time::Time;
use serde_json::{Value, json};

use crate::output::moment;

/// The cities. Larger ones come first and get more cabs.
const CITIES: [&str; 5] = ["Oslo", "Bergen", "Trondheim", "Stavanger", "Tromsø"];

/// The number of cabs, and therefore of groups in `cab_totals`.
const CABS: u64 = 60;

/// Returns the trip with this number as a row of `trips`.
pub(super) fn trip(trip_id: u64, ended_at: Time) -> Value {
    let cab = scatter(trip_id, "cab") % CABS;
    let city = skewed(cab, CITIES.len() as u64);
    let hectometres = 8 + skewed(trip_id, 240);
    let cents = 450 + 16 * hectometres + scatter(trip_id, "waiting") % 300;
    json!({
        "trip_id": trip_id,
        "city": CITIES[city as usize],
        "cab": format!("cab-{:02}", cab + 1),
        "km": hectometres as f64 / 10.0,
        "fare": cents as f64 / 100.0,
        "ended_at": moment(ended_at),
    })
}

/// Returns the microseconds between a trip and the next: a fortieth of a second on average.
pub(super) fn pause_after(trip_id: u64) -> i64 {
    (scatter(trip_id, "pause") % 50_000) as i64
}

/// Returns a number below `end`, more often a small one.
fn skewed(seed: u64, end: u64) -> u64 {
    (scatter(seed, "first") % end).min(scatter(seed, "second") % end)
}

/// Returns a number that looks random, and is independent for each purpose.
fn scatter(seed: u64, purpose: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, purpose).hash(&mut hasher);
    hasher.finish()
}
