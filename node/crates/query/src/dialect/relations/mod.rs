//! PostgreSQL's joins, subqueries and table functions.

use super::Rules;

/// The rules of this module.
pub(super) const RULES: Rules = Rules { ..Rules::NONE };
