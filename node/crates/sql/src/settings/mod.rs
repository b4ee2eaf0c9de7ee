//! The settings of a client's session that change what a statement means.

mod draws;
pub mod resources;
mod table;
pub mod values;

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use datafusion::execution::SessionState;

pub use self::draws::Draws;
pub use self::table::{ISOLATION_LEVELS, SERVER_VERSION, SETTINGS, Setting, SettingError, names};
pub use self::values::{ROLE, SessionHandle, SettingChange, SettingValues};

/// The zone of a session that has not chosen one, and of stored `TIMESTAMPTZ` values.
pub const UTC: &str = "UTC";

/// The settings under which a statement is planned.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct SessionSettings {
    /// The zone in which `TIMESTAMPTZ` values are converted from and to local times.
    pub time_zone: String,
    /// The schemas in which unqualified names are looked up, in order.
    pub search_path: Vec<String>,
    /// How result columns without an alias are named.
    pub column_names: ColumnNames,
    /// True to refuse every statement that changes something.
    pub read_only: bool,
    /// True under `REPEATABLE READ` and `SERIALIZABLE`, at which writes of rows are refused.
    pub is_above_read_committed: bool,
    /// The longest wait for a row lock.
    pub lock_timeout: Option<Duration>,
    /// True to run each query on all nodes that have a replica of its streams.
    pub spread: bool,
    /// False to plan every statement anew.
    pub caches_plans: bool,
    /// The session that `current_setting` reads and `set_config` changes.
    pub session: SessionHandle,
}

/// The naming of result columns that have no alias.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ColumnNames {
    /// After the whole expression, as in `count(*)`.
    #[default]
    Expression,
    /// As PostgreSQL names them, as in `count` and `?column?`.
    Postgres,
}

impl Default for SessionSettings {
    fn default() -> SessionSettings {
        SessionSettings {
            time_zone: UTC.into(),
            search_path: vec!["public".into()],
            column_names: ColumnNames::default(),
            read_only: false,
            is_above_read_committed: false,
            lock_timeout: None,
            spread: false,
            caches_plans: true,
            session: SessionHandle::default(),
        }
    }
}

impl SessionSettings {
    /// Returns the default settings in another zone.
    #[must_use]
    pub fn in_zone(time_zone: &str) -> SessionSettings {
        SessionSettings { time_zone: time_zone.into(), ..SessionSettings::default() }
    }

    /// Returns the settings of a session whose settings have these values.
    #[must_use]
    pub fn of_session(session: SessionHandle) -> SessionSettings {
        let values = session.values();
        let mut search_path = table::names(values.known("search_path")).unwrap_or_default();
        // Users have no schemas of their own.
        search_path.retain(|schema| schema != "$user");
        let column_names = match values.known("alluvium.column_names") {
            "postgres" => ColumnNames::Postgres,
            _ => ColumnNames::Expression,
        };
        let time_zone = values.known("TimeZone").to_owned();
        let read_only = values.is_read_only();
        let spread = values.known("alluvium.spread_queries") == "on";
        // postgres_fdw asks for REPEATABLE READ even if its user's transaction is READ COMMITTED.
        let is_above_read_committed = match values.isolation() {
            "repeatable read" => values.known("application_name") != "postgres_fdw",
            level => level == "serializable",
        };
        let caches_plans = values.known("alluvium.plan_cache") == "on";
        let lock_timeout = values.timeout("lock_timeout");
        SessionSettings {
            time_zone,
            search_path,
            column_names,
            read_only,
            is_above_read_committed,
            lock_timeout,
            spread,
            caches_plans,
            session,
        }
    }

    /// Returns the default settings, except that `current_setting` reads these values.
    #[must_use]
    pub fn of_request(values: SettingValues) -> SessionSettings {
        SessionSettings { session: SessionHandle::read_only(values), ..SessionSettings::default() }
    }

    /// Returns the user who has logged in, for a statement that runs as `caller`. They differ after
    /// `SET ROLE`. Quotas and the audit log go by the user.
    #[must_use]
    pub fn user(&self, caller: &Caller) -> Caller {
        let values = self.session.values();
        match values.role() {
            Some(_) => Caller::Role(values.user().into()),
            None => caller.clone(),
        }
    }

    /// Returns a caller's name. Without authentication, it is the one that the client has sent.
    pub fn name_of<'a>(&'a self, caller: &'a Caller) -> &'a str {
        match caller {
            Caller::Role(role) => role,
            Caller::Unrestricted => self.session.values().user(),
        }
    }

    /// Returns true if a `DELETE` may leave this view as it is, should it be unable to follow.
    #[must_use]
    pub fn erasure_skips(&self, view: &str) -> bool {
        self.session.values().known("alluvium.erasure_skips").split(',').any(|it| it.trim() == view)
    }

    /// Returns the settings of the statement that `state` plans.
    pub fn of(state: &SessionState) -> Arc<SessionSettings> {
        state.config().get_extension().unwrap_or_default()
    }
}
