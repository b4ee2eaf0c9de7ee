//! PostgreSQL's functions and operators on text, arrays and JSON.

use super::Rules;

/// The rules of this module.
pub(super) const RULES: Rules = Rules { ..Rules::NONE };
