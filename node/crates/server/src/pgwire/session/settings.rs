//! The settings of a session over time: at its start, within a transaction and after it.

use std::sync::Arc;
use std::time::Duration;

use alluvium_query::settings::resources::SessionResources;
use alluvium_query::settings::{
    ROLE, SessionHandle, SessionSettings, Setting, SettingChange, SettingError, SettingValues,
};

use crate::pgwire::command::Modes;
use crate::pgwire::message::{Backend, Fault};
use crate::pgwire::style::Style;

/// The setting that holds the access mode of the current transaction.
pub(super) const READ_ONLY: &str = "transaction_read_only";

/// The setting that holds the isolation level of the current transaction.
const ISOLATION: &str = "transaction_isolation";

/// The settings whose values the client learns from `ParameterStatus` messages.
const REPORTED: [&str; 13] = [
    "application_name",
    "client_encoding",
    "DateStyle",
    "default_transaction_read_only",
    "in_hot_standby",
    "integer_datetimes",
    "IntervalStyle",
    "is_superuser",
    "server_encoding",
    "server_version",
    "session_authorization",
    "standard_conforming_strings",
    "TimeZone",
];

/// The settings of a session.
#[derive(Debug, Default)]
pub(super) struct Settings {
    /// The values to which `RESET` returns.
    initial: SettingValues,
    /// The values to which a rollback returns.
    committed: SettingValues,
    /// The values that a commit keeps: the current ones without those of `SET LOCAL`.
    lasting: SettingValues,
    /// The values that the client has been told.
    reported: Option<SettingValues>,
    pub(super) current: Effective,
}

/// The current values, in the forms in which they are used.
#[derive(Debug)]
pub(super) struct Effective {
    pub(super) engine: Arc<SessionSettings>,
    pub(super) style: Style,
    pub(super) statement_timeout: Option<Duration>,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) idle_in_transaction_timeout: Option<Duration>,
}

/// The settings at a savepoint.
#[derive(Clone, Debug)]
pub(super) struct SavedSettings {
    lasting: SettingValues,
    current: SettingValues,
}

impl Effective {
    fn of(values: SettingValues, resources: Option<Arc<dyn SessionResources>>) -> Effective {
        Effective {
            style: Style::of(&values),
            statement_timeout: values.timeout("statement_timeout"),
            idle_timeout: values.timeout("idle_session_timeout"),
            idle_in_transaction_timeout: values.timeout("idle_in_transaction_session_timeout"),
            engine: Arc::new(SessionSettings::of_session(
                SessionHandle::new(values).with_resources(resources),
            )),
        }
    }
}

impl Default for Effective {
    fn default() -> Effective {
        Effective::of(SettingValues::default(), None)
    }
}

impl Settings {
    /// Applies the settings of a startup message, and writes warnings about them.
    pub(super) fn at_start(
        mut values: SettingValues,
        requested: &[(String, String)],
        out: &mut Backend,
    ) -> Result<Settings, Fault> {
        for (name, value) in requested {
            match values.set(name, value) {
                Ok(()) => {}
                // Drivers send settings unasked, and adopt the values that are reported.
                Err(SettingError::Unknown(reason) | SettingError::Unsupported(reason)) => {
                    out.notice(&Fault::warning(format!("start-up setting ignored: {reason}")));
                }
                Err(error) => return Err(Fault { severity: "FATAL", ..error.into() }),
            }
        }
        Ok(Settings {
            initial: values.clone(),
            committed: values.clone(),
            lasting: values.clone(),
            reported: None,
            current: Effective::of(values, None),
        })
    }

    /// Lets the session's statements take advisory locks and create temporary tables.
    pub(super) fn attach(&mut self, resources: Arc<dyn SessionResources>) {
        self.current = Effective::of(self.values().clone(), Some(resources));
    }

    pub(super) fn values(&self) -> &SettingValues {
        self.current.engine.session.values()
    }

    pub(super) fn change(&mut self, change: &SettingChange) -> Result<(), Fault> {
        let name = &change.name;
        let value = change.value.as_deref().or(self.initial.get(name)).unwrap_or_default();
        let mut values = self.values().clone();
        values.set(name, value)?;
        let is_mode = Setting::find(name)
            .is_some_and(|setting| [READ_ONLY, ISOLATION].contains(&setting.name));
        if !change.is_local && !is_mode {
            self.lasting.set(name, value)?;
        }
        self.adopt(values);
        Ok(())
    }

    /// Returns the modes of the current transaction.
    pub(super) fn modes(&self) -> Modes {
        let values = self.values();
        Modes { is_read_only: Some(values.is_read_only()), isolation: Some(values.isolation()) }
    }

    /// Fixes both modes until the transaction ends. One that is not named keeps its value.
    pub(super) fn set_modes(&mut self, modes: Modes) -> Result<(), Fault> {
        let mut values = self.values().clone();
        let is_read_only = modes.is_read_only.unwrap_or(values.is_read_only());
        let isolation = modes.isolation.unwrap_or(values.isolation());
        values.set(READ_ONLY, &is_read_only.to_string())?;
        values.set(ISOLATION, isolation)?;
        self.adopt(values);
        Ok(())
    }

    /// Changes the modes with which transactions begin.
    pub(super) fn set_default_modes(&mut self, modes: Modes) -> Result<(), Fault> {
        for (name, value) in [
            ("default_transaction_read_only", modes.is_read_only.map(|flag| flag.to_string())),
            ("default_transaction_isolation", modes.isolation.map(str::to_owned)),
        ] {
            if value.is_some() {
                self.change(&SettingChange { name: name.into(), value, is_local: false })?;
            }
        }
        Ok(())
    }

    /// Returns all settings to their values at the start of the session.
    pub(super) fn reset(&mut self) {
        self.lasting = self.initial.clone();
        self.adopt(self.initial.clone());
    }

    /// Like [`Settings::reset`], but keeps the role, as `RESET ALL` does in PostgreSQL.
    pub(super) fn reset_all_but_role(&mut self) -> Result<(), Fault> {
        let with_role_of = |other: &SettingValues| {
            let mut values = self.initial.clone();
            values.set(ROLE, other.known(ROLE)).map(|()| values)
        };
        let current = with_role_of(self.values())?;
        self.lasting = with_role_of(&self.lasting)?;
        self.adopt(current);
        Ok(())
    }

    pub(super) fn commit(&mut self) {
        self.committed = self.lasting.clone();
        self.adopt(self.lasting.clone());
    }

    pub(super) fn roll_back(&mut self) {
        self.lasting = self.committed.clone();
        self.adopt(self.committed.clone());
    }

    pub(super) fn save(&self) -> SavedSettings {
        SavedSettings { lasting: self.lasting.clone(), current: self.values().clone() }
    }

    pub(super) fn restore(&mut self, saved: SavedSettings) {
        self.lasting = saved.lasting;
        self.adopt(saved.current);
    }

    /// Writes a `ParameterStatus` for each value that the client has not been told yet.
    pub(super) fn report(&mut self, out: &mut Backend) {
        let values = self.values();
        if self.reported.as_ref() == Some(values) {
            return;
        }
        for name in REPORTED {
            let value = values.known(name);
            if self.reported.as_ref().is_none_or(|told| told.known(name) != value) {
                out.parameter_status(name, value);
            }
        }
        self.reported = Some(values.clone());
    }

    /// Forgets the values that the session has drawn from sequences.
    pub(super) fn discard_sequences(&mut self) {
        Arc::make_mut(&mut self.current.engine).session.draws = Some(Arc::default());
    }

    /// Returns true unless `client_min_messages` hides a notice.
    pub(super) fn shows(&self, notice: &Fault) -> bool {
        match self.values().known("client_min_messages") {
            "error" => false,
            "warning" => notice.severity == "WARNING",
            _ => true,
        }
    }

    fn adopt(&mut self, values: SettingValues) {
        if values != *self.values() {
            let draws = self.current.engine.session.draws.clone();
            self.current = Effective::of(values, self.current.engine.session.resources().cloned());
            Arc::make_mut(&mut self.current.engine).session.draws = draws;
        }
    }
}

impl From<SettingError> for Fault {
    fn from(error: SettingError) -> Fault {
        match error {
            SettingError::Unknown(reason) => Fault::error("42704", reason),
            SettingError::Invalid(reason) => Fault::error("22023", reason),
            SettingError::Unsupported(reason) => Fault::error("0A000", reason),
        }
    }
}
