//! The declarations of the functions that are part of a rewrite or of the session.

use alluvium_functions::declaration::{Declaration, Subject};

const LOCKS: &str = "Waits for an [advisory lock](CLIENTS.md#advisory-locks).";
const TRIES: &str = "Takes an advisory lock if that needs no wait.";
const UNLOCKS: &str = "Frees an advisory lock. False if the session does not hold it.";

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
        "Frees the session's advisory locks.",
    ),
    Declaration::public(Subject::CATALOG, "pg_advisory_lock", "(key [, key])", LOCKS),
    Declaration::public(Subject::CATALOG, "pg_advisory_lock_shared", "(key [, key])", LOCKS),
    Declaration::public(Subject::CATALOG, "pg_advisory_xact_lock", "(key [, key])", LOCKS),
    Declaration::public(Subject::CATALOG, "pg_advisory_xact_lock_shared", "(key [, key])", LOCKS),
    Declaration::public(Subject::CATALOG, "pg_try_advisory_lock", "(key [, key]) → boolean", TRIES),
    Declaration::public(
        Subject::CATALOG,
        "pg_try_advisory_lock_shared",
        "(key [, key]) → boolean",
        TRIES,
    ),
    Declaration::public(
        Subject::CATALOG,
        "pg_try_advisory_xact_lock",
        "(key [, key]) → boolean",
        TRIES,
    ),
    Declaration::public(
        Subject::CATALOG,
        "pg_try_advisory_xact_lock_shared",
        "(key [, key]) → boolean",
        TRIES,
    ),
    Declaration::public(Subject::CATALOG, "pg_advisory_unlock", "(key [, key]) → boolean", UNLOCKS),
    Declaration::public(
        Subject::CATALOG,
        "pg_advisory_unlock_shared",
        "(key [, key]) → boolean",
        UNLOCKS,
    ),
    Declaration::internal("each_row"),
    Declaration::internal("match_condition"),
    Declaration::internal("only_row"),
    Declaration::internal("percentile_position"),
    Declaration::internal("system_time_as_of"),
    Declaration::internal("untyped_element"),
];
