//! PostgreSQL's dates, times, zones and intervals.

use super::Rules;

/// The rules of this module.
pub(super) const RULES: Rules = Rules { ..Rules::NONE };
