//! The values of a session's settings, and a statement's access to them.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::sessions::SessionId;
use parking_lot::Mutex;

use super::Draws;
use super::resources::SessionResources;
use super::table::{self, Setting, SettingError};

/// The maximum number of settings that a session may change, including those that it defines.
pub const CHANGED_MAX: usize = 128;

/// The maximum length of a setting's name and value together.
pub const SETTING_BYTES_MAX: usize = 4 << 10;

/// The setting that `SET ROLE` changes. The session checks that its user may take the role.
pub const ROLE: &str = "role";

/// The setting that names the session's user.
const USER: &str = "session_authorization";

/// The values of all settings. It is cheap to clone.
///
/// As in PostgreSQL, an application may define settings whose names contain a dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingValues {
    /// The values that were set, by name. The names of an application's settings are in lower case.
    changed: Arc<BTreeMap<String, String>>,
}

impl SettingValues {
    /// Returns the default values for a session of this user.
    #[must_use]
    pub fn of_user(name: &str) -> SettingValues {
        SettingValues { changed: Arc::new(BTreeMap::from([(USER.into(), name.into())])) }
    }

    /// Returns the name of the session's user.
    #[must_use]
    pub fn user(&self) -> &str {
        self.known(USER)
    }

    /// Returns the role that the session has taken instead of its user's.
    #[must_use]
    pub fn role(&self) -> Option<&str> {
        self.changed.get(ROLE).map(String::as_str).filter(|role| *role != "none")
    }

    /// Returns the value of a setting, or `None` if there is no such setting.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let Some(setting) = Setting::find(name) else {
            return self.changed.get(&name.to_lowercase()).map(String::as_str);
        };
        match self.changed.get(setting.name) {
            Some(value) => Some(value),
            None if setting.name == "transaction_read_only" => {
                self.get("default_transaction_read_only")
            }
            None if setting.name == "transaction_isolation" => {
                self.get("default_transaction_isolation")
            }
            None => Some(setting.default),
        }
    }

    /// Returns the name and the value of each setting that was set, ordered by name.
    pub fn changed(&self) -> impl Iterator<Item = (&str, &str)> {
        self.changed.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the value of a setting that is in [`table::SETTINGS`].
    #[must_use]
    pub fn known(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Returns the value of a timeout, or `None` if it is disabled.
    #[must_use]
    pub fn timeout(&self, name: &str) -> Option<Duration> {
        table::duration(self.known(name)).filter(|duration| !duration.is_zero())
    }

    /// Returns true if statements that change something are refused.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.known("transaction_read_only") == "on"
    }

    /// Returns the isolation level that the client has asked for.
    #[must_use]
    pub fn isolation(&self) -> &'static str {
        let name = self.known("transaction_isolation");
        let level = table::ISOLATION_LEVELS.iter().find(|level| **level == name);
        level.expect("the setting accepts only these levels")
    }

    /// Defines a setting of an application. Fails for a setting of the server.
    pub fn define(&mut self, name: &str, value: &str) -> Result<(), SettingError> {
        if !is_application_name(name) {
            return Err(SettingError::Invalid(format!(
                "\"{name}\" is not a setting of an application: use a name with a dot, such as \
                 app.tenant"
            )));
        }
        self.set(name, value)
    }

    /// Changes a setting. Fails if the setting is unknown or does not accept the value.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SettingError> {
        if SETTING_BYTES_MAX < name.len() + value.len() {
            let reason = format!("a setting may have at most {SETTING_BYTES_MAX} bytes");
            return Err(SettingError::Invalid(reason));
        }
        let (name, value) = match Setting::find(name) {
            Some(setting) if setting.name == USER => {
                if value == self.user() || setting.canonical(value).is_ok() {
                    return Ok(());
                }
                let reason = format!("{USER} cannot be changed; use SET ROLE");
                return Err(SettingError::Unsupported(reason));
            }
            Some(setting) => (setting.name.to_owned(), setting.canonical(value)?),
            None if is_application_name(name) => (name.to_lowercase(), value.to_owned()),
            None => return Err(SettingError::unknown(name)),
        };
        if CHANGED_MAX <= self.changed.len() && !self.changed.contains_key(&name) {
            return Err(too_many());
        }
        Arc::make_mut(&mut self.changed).insert(name, value);
        Ok(())
    }
}

/// Returns the error for a session that exceeds the limits on its settings.
pub fn too_many() -> SettingError {
    SettingError::Invalid(format!("a session may change at most {CHANGED_MAX} settings"))
}

/// Returns true if an application may define a setting with this name.
fn is_application_name(name: &str) -> bool {
    let is_reserved = |prefix: &str| {
        ["", "alluvium", "datafusion"].iter().any(|it| it.eq_ignore_ascii_case(prefix))
    };
    name.split_once('.').is_some_and(|(prefix, _)| !is_reserved(prefix))
}

/// A request to change a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChange {
    /// The name of the setting.
    pub name: String,
    /// The new value, or `None` for the value at the start of the session.
    pub value: Option<String>,
    /// True if the change ends with the transaction.
    pub is_local: bool,
}

/// A statement's access to its session. The default is for protocols that have no sessions.
///
/// The handles of all sessions without temporary tables are equal, so that they share cached plans.
/// A plan that reads or changes a
/// setting through a handle is never cached, because those functions are not immutable.
#[derive(Clone, Debug, Default)]
pub struct SessionHandle {
    values: SettingValues,
    requested: Option<Arc<Mutex<Vec<SettingChange>>>>,
    /// The state of `currval`, which a session passes on to its next handle.
    pub draws: Option<Arc<Mutex<Draws>>>,
    resources: Option<Arc<dyn SessionResources>>,
}

impl SessionHandle {
    /// Creates a handle through which statements may request changes.
    #[must_use]
    pub fn new(values: SettingValues) -> SessionHandle {
        SessionHandle {
            values,
            requested: Some(Arc::default()),
            draws: Some(Arc::default()),
            resources: None,
        }
    }

    /// Creates a handle through which statements can only read.
    pub(super) fn read_only(values: SettingValues) -> SessionHandle {
        SessionHandle { values, requested: None, draws: None, resources: None }
    }

    /// Lets statements take advisory locks and create temporary tables.
    #[must_use]
    pub fn with_resources(self, resources: Option<Arc<dyn SessionResources>>) -> SessionHandle {
        SessionHandle { resources, ..self }
    }

    /// Returns the session's advisory locks and temporary schema, if its protocol has such.
    #[must_use]
    pub fn resources(&self) -> Option<&Arc<dyn SessionResources>> {
        self.resources.as_ref()
    }

    fn schema_owner(&self) -> Option<SessionId> {
        self.resources().filter(|session| session.has_schema()).map(|session| session.id())
    }

    /// Returns the values at the start of the statement.
    #[must_use]
    pub fn values(&self) -> &SettingValues {
        &self.values
    }

    /// Removes and returns the changes that statements have requested, oldest first.
    #[must_use]
    pub fn take_changes(&self) -> Vec<SettingChange> {
        let Some(requested) = &self.requested else { return Vec::new() };
        std::mem::take(&mut requested.lock())
    }

    /// Asks the session to change a setting after the statement, and returns the new value.
    pub fn request(&self, change: SettingChange) -> Result<String, SettingError> {
        let Some(requested) = &self.requested else {
            let reason = "set_config needs a session of the PostgreSQL protocol, and cannot be \
                          part of a view";
            return Err(SettingError::Unsupported(reason.into()));
        };
        let mut values = self.values.clone();
        let default = Setting::find(&change.name).map_or("", |setting| setting.default);
        values.set(&change.name, change.value.as_deref().unwrap_or(default))?;
        let shown = values.known(&change.name).to_owned();
        let mut requested = requested.lock();
        requested.retain(|it| it.name != change.name || it.is_local != change.is_local);
        if CHANGED_MAX <= requested.len() {
            return Err(too_many());
        }
        requested.push(change);
        Ok(shown)
    }
}

impl PartialEq for SessionHandle {
    fn eq(&self, other: &SessionHandle) -> bool {
        self.schema_owner() == other.schema_owner()
    }
}

impl Eq for SessionHandle {}

impl Hash for SessionHandle {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
