//! PostgreSQL's numbers: exact literals, and arithmetic that fails instead of wrapping.

use super::Rules;

/// The rules of this module.
pub(super) const RULES: Rules = Rules { ..Rules::NONE };
