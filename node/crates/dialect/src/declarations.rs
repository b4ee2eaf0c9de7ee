//! The declarations of the functions that are part of a rewrite or of the session.

use alluvium_functions::declaration::{Declaration, Subject};

/// The functions that this crate adds.
pub const DECLARATIONS: &[Declaration] = &[
    Declaration::public(
        Subject::CATALOG,
        "set_config",
        "(name, value, is_local) → text",
        "Changes a setting once the statement has ended.",
    ),
    Declaration::public(
        Subject::CATALOG,
        "pg_advisory_unlock_all",
        "()",
        "Does nothing. Connection pools call it.",
    ),
    Declaration::internal("each_row"),
    Declaration::internal("match_condition"),
    Declaration::internal("only_row"),
    Declaration::internal("system_time_as_of"),
    Declaration::internal("untyped_element"),
];
