//! The settings with which a connector reaches a server.

use alluvium_core::foreign::{Definition, ForeignCatalog, ForeignKind, Options, Wrapper};

use crate::{ConnectorError, Connectors, Result};

/// A server's options, with the values of its secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub(crate) name: String,
    pub(crate) wrapper: Wrapper,
    pub(crate) values: Options,
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Settings {
    pub(crate) fn get(&self, option: &str) -> Option<&str> {
        self.values.get(option).map(String::as_str)
    }

    pub(crate) fn required(&self, option: &str) -> Result<&str> {
        self.get(option).ok_or_else(|| {
            ConnectorError::Invalid(format!("server \"{}\" needs the option {option}", self.name))
        })
    }
}

impl Connectors {
    /// Returns the settings of the server `name`.
    pub fn settings(&self, catalog: &ForeignCatalog, name: &str) -> Result<Settings> {
        let find = |kind: ForeignKind, name| catalog.get(&kind.key(name)).map(|it| &it.definition);
        let unknown = |what: &str| ConnectorError::NotFound(format!("{what} does not exist"));
        let Some(Definition::Server(server)) = find(ForeignKind::Server, name) else {
            return Err(unknown(&format!("server \"{name}\"")));
        };
        let mut values = server.options.clone();
        for (option, secret) in &server.secrets {
            let Some(Definition::Secret(sealed)) = find(ForeignKind::Secret, secret) else {
                return Err(unknown(&format!("secret \"{secret}\"")));
            };
            values.insert(option.clone(), self.secret_key.open(secret, sealed)?);
        }
        Ok(Settings { name: name.to_owned(), wrapper: server.wrapper, values })
    }
}
