//! Times are binned all at once if the size is a constant, and row by row if it is a column.

use crate::world::World;

/// The sizes, each with the unit of `date_trunc` that is as long.
const SIZES: [(&str, Option<&str>); 6] = [
    ("1 microsecond", Some("microseconds")),
    ("7 microseconds", None),
    ("1 minute", Some("minute")),
    ("1 day", Some("day")),
    ("51000 days", None),
    ("110000 days", None),
];

#[tokio::test]
async fn a_constant_size_gives_the_bins_of_a_column() {
    // The times are within a microsecond of a day's start. They span 4 days, 140 years or more.
    for days in [0, 1_275, 1_304, 9_000] {
        for (size, unit) in SIZES {
            let world = World::new();
            let rows = format!(
                "CREATE STREAM t (at TIMESTAMP, size INTERVAL, origin TIMESTAMP);
                 INSERT INTO t SELECT TIMESTAMP '1969-12-30'
                     + INTERVAL '1 day' * ((value / 15 - 20) * {days} + value % 5)
                     + INTERVAL '1 microsecond' * (nullif(value % 3, value % 101 + 2) - 1),
                   INTERVAL '{size}', TIMESTAMP '2001-02-03 04:05:06.000007'
                 FROM range(615)"
            );
            world.script(&rows).await;
            let mut pairs = vec![
                (format!("date_bin(INTERVAL '{size}', at)"), "date_bin(size, at)"),
                (format!("tumble(at, INTERVAL '{size}')"), "date_bin(size, at)"),
                (
                    format!(
                        "date_bin(INTERVAL '{size}', at, TIMESTAMP '2001-02-03 04:05:06.000007')"
                    ),
                    "date_bin(size, at, origin)",
                ),
            ];
            pairs.extend(
                unit.map(|unit| (format!("date_trunc('{unit}', at)"), "date_bin(size, at)")),
            );
            for (at_once, by_row) in pairs {
                let sql = format!(
                    "SELECT count(*), count({at_once}) FROM t WHERE {at_once} IS NOT DISTINCT FROM {by_row}"
                );
                assert_eq!(world.rows(&sql).await, "615,613\n", "{days} days: {sql}");
            }
        }
    }
}
