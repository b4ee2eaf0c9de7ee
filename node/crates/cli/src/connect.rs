//! Connection options shared by all client commands: address, TLS and credentials.

use std::path::{Path, PathBuf};

use alluvium_base::config::tls::Pair;
use alluvium_client::{Authorization, Client, ClientError, Tls, stays_here};
use clap::Args;

use crate::credentials::CredentialArgs;
use crate::error::CliError;

/// The address to which commands connect by default.
pub(crate) const DEFAULT_ADDR: &str = "127.0.0.1:7400";

/// Options for connecting to a node.
#[derive(Clone, Debug, Args)]
pub struct ConnectArgs {
    /// Address of a node; an https:// URL implies --tls
    #[arg(long, env = "ALLUVIUM_ADDR", value_name = "HOST:PORT", global = true)]
    #[arg(default_value = DEFAULT_ADDR)]
    pub addr: String,
    /// Connect with TLS; implied by --ca and --certs-dir
    #[arg(long, env = "ALLUVIUM_TLS", global = true, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", default_value = "false", value_name = "true|false")]
    #[arg(action = clap::ArgAction::Set, hide_possible_values = true, hide_default_value = true)]
    pub tls: bool,
    /// CA certificate used to verify the node
    #[arg(long, env = "ALLUVIUM_CA", value_name = "FILE", global = true)]
    pub ca: Option<PathBuf>,
    /// Client certificate
    #[arg(long, env = "ALLUVIUM_CERT", value_name = "FILE", global = true)]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, env = "ALLUVIUM_KEY", value_name = "FILE", global = true)]
    pub key: Option<PathBuf>,
    /// Directory containing ca.crt; a single client.USER.crt in it is used as the client
    /// certificate
    #[arg(long, env = "ALLUVIUM_CERTS_DIR", value_name = "DIR", global = true)]
    pub certs_dir: Option<PathBuf>,
    /// Password authentication.
    #[command(flatten)]
    pub credentials: CredentialArgs,
}

/// A node's address, with the TLS settings and credentials needed to connect to it.
#[derive(Clone, Debug)]
pub struct Contact {
    /// `HOST:PORT`, as given on the command line.
    pub addr: String,
    /// The cluster's CA certificate, or `None` without TLS.
    pub ca: Option<PathBuf>,
    tls: Option<Tls>,
    authorization: Authorization,
}

impl Contact {
    /// Returns the same settings for another node of the cluster.
    pub fn with_addr(&self, addr: &str) -> Contact {
        Contact { addr: addr.to_owned(), ..self.clone() }
    }

    /// Returns the HTTP `Authorization` header, unless it would leave this machine unencrypted.
    pub fn http_authorization(&self, addr: &str) -> Option<&str> {
        self.authorization.header().filter(|_| self.ca.is_some() || stays_here(addr))
    }

    /// Connects to the node.
    pub async fn connect(&self) -> Result<Client, ClientError> {
        Client::connect_with(&self.addr, self.tls.clone(), self.authorization.clone()).await
    }
}

impl ConnectArgs {
    /// Connects to the node.
    pub async fn connect(&self) -> Result<Client, CliError> {
        Ok(self.contact()?.connect().await?)
    }

    /// Reads the certificates and the password. The result can be reused for any number of nodes.
    pub fn contact(&self) -> Result<Contact, CliError> {
        let (addr, is_https) = match self.addr.strip_prefix("https://") {
            Some(addr) => (addr.trim_end_matches('/'), true),
            None => (self.addr.as_str(), false),
        };
        let tls = self.tls(is_https)?;
        let authorization = self.credentials.authorization(addr, tls.is_some())?;
        Ok(Contact { addr: addr.to_owned(), ca: self.ca(), tls, authorization })
    }

    fn ca(&self) -> Option<PathBuf> {
        self.ca.clone().or_else(|| self.certs_dir.as_deref().map(|dir| dir.join("ca.crt")))
    }

    fn tls(&self, is_https: bool) -> Result<Option<Tls>, CliError> {
        let Some(ca) = self.ca() else {
            if self.tls || is_https || self.cert.is_some() {
                return Err(CliError::Usage(
                    "TLS requires a CA certificate: pass --ca FILE, or --certs-dir DIR containing \
                     ca.crt"
                        .into(),
                ));
            }
            return Ok(None);
        };
        let pair = match (&self.cert, &self.key) {
            (Some(certificate), Some(key)) => {
                Some(Pair { certificate: certificate.clone(), key: key.clone() })
            }
            (None, None) => self.certs_dir.as_deref().and_then(only_client),
            (Some(_), None) | (None, Some(_)) => {
                return Err(CliError::Usage("--cert and --key must be used together".into()));
            }
        };
        let tls = Tls::trusting(&read(&ca)?);
        Ok(Some(match pair {
            Some(pair) => tls.showing(&read(&pair.certificate)?, &read(&pair.key)?),
            None => tls,
        }))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, CliError> {
    std::fs::read(path).map_err(|error| {
        let path = path.display();
        CliError::Failed(format!("read {path}: {error}; `alluvium cert` creates certificates"))
    })
}

/// Returns the client certificate in `dir` if there is exactly one.
fn only_client(dir: &Path) -> Option<Pair> {
    let listed = std::fs::read_dir(dir).ok()?;
    let mut found = listed.filter_map(|entry| {
        let name = entry.ok()?.file_name().into_string().ok()?;
        let stem = name.strip_suffix(".crt").filter(|stem| stem.starts_with("client."))?;
        let pair = |kind| dir.join(format!("{stem}.{kind}"));
        Some(Pair { certificate: pair("crt"), key: pair("key") })
    });
    let first = found.next()?;
    if found.next().is_some() || !first.key.is_file() {
        return None;
    }
    Some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_taken_from_the_directory_only_if_there_is_one() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str| std::fs::write(dir.path().join(name), "").unwrap();
        put("ca.crt");
        put("client-ca.crt");
        assert_eq!(only_client(dir.path()), None);
        put("client.ann.crt");
        assert_eq!(only_client(dir.path()), None, "its key is missing");
        put("client.ann.key");
        let certificate = only_client(dir.path()).unwrap().certificate;
        assert!(certificate.ends_with("client.ann.crt"));
        put("client.ben.crt");
        assert_eq!(only_client(dir.path()), None);
    }
}
