//! The user name and password of a command. The password comes from a file or the terminal.
//!
//! It is never an argument or an environment variable, because other local users can read those.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use alluvium_client::{Authorization, stays_here};
use alluvium_core::meta::access::caller::Secret;
use clap::Args;

use crate::error::CliError;

/// The controlling terminal, which is available even if the standard streams are redirected.
const TERMINAL: &str = "/dev/tty";

/// Options for password authentication.
#[derive(Clone, Debug, Args)]
pub struct CredentialArgs {
    /// User name; the password is read from --password-file or prompted for
    #[arg(long, env = "ALLUVIUM_USER", value_name = "NAME", global = true)]
    pub user: Option<String>,
    /// File containing the password
    #[arg(long, env = "ALLUVIUM_PASSWORD_FILE", value_name = "FILE", global = true)]
    pub password_file: Option<PathBuf>,
}

impl CredentialArgs {
    /// Returns the credentials to send with each request to `addr`.
    pub fn authorization(&self, addr: &str, is_encrypted: bool) -> Result<Authorization, CliError> {
        let Some(user) = self.user.as_deref().filter(|user| !user.is_empty()) else {
            return Ok(Authorization::default());
        };
        if user.contains(':') {
            return Err(CliError::Usage("a user name must not contain a colon".into()));
        }
        if !is_encrypted && !stays_here(addr) {
            return Err(CliError::Usage(
                "a password is sent only over an encrypted connection: pass --ca FILE, or \
                 --certs-dir DIR containing ca.crt"
                    .into(),
            ));
        }
        let password = match &self.password_file {
            Some(file) => read(file)?,
            None => prompt(user)?,
        };
        Ok(Authorization::basic(user, password.expose()))
    }
}

fn read(file: &Path) -> Result<Secret, CliError> {
    let text = std::fs::read_to_string(file).map_err(|error| {
        CliError::Failed(format!("read the password in {}: {error}", file.display()))
    })?;
    Ok(Secret::new(text.trim_end_matches(['\r', '\n'])))
}

fn prompt(user: &str) -> Result<Secret, CliError> {
    let no_terminal = |_| {
        CliError::Usage(format!(
            "no password for \"{user}\" and no terminal to prompt on: pass --password-file or set \
             ALLUVIUM_PASSWORD_FILE"
        ))
    };
    let terminal = File::options().read(true).write(true).open(TERMINAL).map_err(no_terminal)?;
    write!(&terminal, "Password for {user}: ")?;
    let guard = EchoGuard::begin();
    let mut line = String::new();
    let length = BufReader::new(&terminal).read_line(&mut line)?;
    drop(guard);
    writeln!(&terminal)?;
    if length == 0 {
        return Err(CliError::Usage("no password entered".into()));
    }
    Ok(Secret::new(line.trim_end_matches(['\r', '\n'])))
}

/// Disables terminal echo until dropped.
struct EchoGuard;

impl EchoGuard {
    fn begin() -> EchoGuard {
        echo("-echo");
        EchoGuard
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        echo("echo");
    }
}

/// Sets the echo mode. If `stty` fails, the terminal keeps its current mode.
fn echo(how: &str) {
    let Ok(terminal) = File::open(TERMINAL) else { return };
    let status = Command::new("stty").arg(how).stdin(Stdio::from(terminal)).status();
    drop(status);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn of(user: Option<&str>, password_file: Option<PathBuf>) -> CredentialArgs {
        CredentialArgs { user: user.map(str::to_owned), password_file }
    }

    #[test]
    fn a_password_comes_from_a_file_and_stays_on_the_machine_or_is_encrypted() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        std::fs::write(&file, "a long sentence\n").unwrap();
        assert_eq!(read(&file).unwrap(), Secret::new("a long sentence"));
        let ann = of(Some("ann"), Some(file));
        for here in ["127.0.0.1:7400", "[::1]:7400", "localhost:1"] {
            assert!(ann.authorization(here, false).is_ok(), "{here}");
        }
        for far in ["192.0.2.1:7400", "node.example:7400", "localhost.example:1"] {
            assert_matches!(ann.authorization(far, false), Err(CliError::Usage(_)), "{far}");
            assert!(ann.authorization(far, true).is_ok(), "{far}");
        }
        let missing = of(Some("ann"), Some(dir.path().join("none")));
        assert_matches!(missing.authorization("localhost:1", false), Err(CliError::Failed(_)));
        assert!(of(None, None).authorization("192.0.2.1:1", false).is_ok());
    }
}
