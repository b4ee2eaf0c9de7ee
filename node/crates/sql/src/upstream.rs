//! The names of DataFusion's rules and memory consumers that we match as strings.
//!
//! Such a match still compiles after DataFusion changes a name, and is then never true. The test
//! `upstream_names` of `alluvium-query` checks each constant here. The names of functions stay in
//! the code that matches them, where that test finds them.

/// The logical rule that moves a `LIMIT` towards the scans.
pub const PUSH_DOWN_LIMIT_RULE: &str = "push_down_limit";

/// The logical rule that turns a `DISTINCT` aggregate into a second `GROUP BY`.
pub const SINGLE_DISTINCT_RULE: &str = "single_distinct_aggregation_to_group_by";

/// The start of the names under which an exchange reserves memory.
pub const EXCHANGE_CONSUMER: &str = "RepartitionExec";

/// The start of the names under which a sort reserves memory for its rows. The bracket excludes the
/// reservation for its merge.
pub const SORT_CONSUMER: &str = "ExternalSorter[";
