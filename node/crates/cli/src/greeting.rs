//! The text that tells a user how to reach a node that has just started.
//!
//! Its commands can be pasted into a shell on the node's machine.

use std::borrow::Cow;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use alluvium_base::config::Config;
use alluvium_core::meta::access::ADMIN;

use crate::connect::DEFAULT_ADDR;
use crate::output::print;

/// Stands for the CA certificate if the configuration does not name it.
const UNKNOWN_CA: &str = "CA_FILE";

/// The ways to reach a node.
#[derive(Clone, Debug)]
pub struct Greeting {
    client: Endpoint,
    http: Endpoint,
    pg: Endpoint,
    /// The CA certificate as a shell word, if the node uses TLS.
    ca: Option<String>,
    auth_required: bool,
}

/// A host and port to connect to.
#[derive(Clone, Debug)]
struct Endpoint {
    /// A name or an IP address, without brackets.
    host: String,
    port: u16,
}

impl Endpoint {
    /// Returns the endpoint of a listener that is bound to `bound`.
    fn of(bound: SocketAddr, config: &Config) -> Endpoint {
        // A certificate is issued for the advertised host.
        let certified = config.advertise.as_ref().filter(|_| config.tls.clients.is_some());
        let host = match (certified, bound.ip()) {
            (Some(host), ip) if !ip.is_loopback() => host.trim_matches(['[', ']']).to_owned(),
            (_, ip) if ip == Ipv4Addr::UNSPECIFIED => Ipv4Addr::LOCALHOST.to_string(),
            (_, ip) if ip == Ipv6Addr::UNSPECIFIED => Ipv6Addr::LOCALHOST.to_string(),
            (_, ip) => ip.to_string(),
        };
        Endpoint { host, port: bound.port() }
    }

    fn addr(&self) -> String {
        let Endpoint { host, port } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

impl Greeting {
    /// Describes a node whose gRPC, HTTP and PostgreSQL listeners are bound to these addresses.
    pub fn new(config: &Config, client: SocketAddr, http: SocketAddr, pg: SocketAddr) -> Greeting {
        let tls = &config.tls;
        // The CA of the peers is known to fit only if clients see the same certificate.
        let ca = tls.peer_ca.as_ref().filter(|_| tls.clients == tls.peers);
        let ca = ca.and_then(|ca| std::path::absolute(ca).ok());
        let ca = ca.map_or(UNKNOWN_CA.into(), |ca| shell_word(&ca.to_string_lossy()).into_owned());
        Greeting {
            client: Endpoint::of(client, config),
            http: Endpoint::of(http, config),
            pg: Endpoint::of(pg, config),
            ca: tls.clients.is_some().then_some(ca),
            auth_required: config.auth_required,
        }
    }

    /// Prints the greeting to standard output.
    pub fn print(&self) {
        // A node also runs without anyone to read this.
        let _ = print(&format!("\nAlluvium is running.\n\n{}\n", self.directions()));
    }

    /// Returns the address for gRPC clients.
    pub(crate) fn client_addr(&self) -> String {
        self.client.addr()
    }

    /// Returns one line for each way to use the node.
    pub(crate) fn directions(&self) -> String {
        let scheme = if self.ca.is_some() { "https" } else { "http" };
        let lines = [
            ("Console", format!("{scheme}://{}/", self.http.addr())),
            ("SQL shell", self.command("sql")),
            ("psql", self.psql()),
            ("Load a file", format!("{} --create NAME FILE", self.command("ingest"))),
        ];
        lines.map(|(label, line)| format!("  {label:<13}{line}\n")).concat()
    }

    /// Returns a client command with the options that connect it to the node.
    pub(crate) fn command(&self, name: &str) -> String {
        let mut line = format!("alluvium {name}");
        let addr = self.client.addr();
        if addr != DEFAULT_ADDR {
            line.push_str(&format!(" --addr {}", shell_word(&addr)));
        }
        if let Some(ca) = &self.ca {
            line.push_str(&format!(" --ca {ca}"));
        }
        if self.auth_required {
            line.push_str(&format!(" --user {ADMIN}"));
        }
        line
    }

    fn psql(&self) -> String {
        let tls = self.ca.as_ref().map(|ca| format!("PGSSLMODE=verify-full PGSSLROOTCERT={ca} "));
        let tls = tls.unwrap_or_default();
        let user = if self.auth_required { format!(" -U {ADMIN}") } else { String::new() };
        format!("{tls}psql -h {} -p {}{user} alluvium", shell_word(&self.pg.host), self.pg.port)
    }
}

/// Quotes `text` if a shell would otherwise split or expand it.
fn shell_word(text: &str) -> Cow<'_, str> {
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "/.:_-".contains(c)) {
        true => Cow::Borrowed(text),
        false => Cow::Owned(format!("'{}'", text.replace('\'', r"'\''"))),
    }
}

#[cfg(test)]
mod tests {
    use alluvium_base::config::{Flags, Variables, load};

    use super::*;

    fn directions(flags: &[(&'static str, &str)]) -> String {
        let flags: Flags = flags.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
        let config = load(&flags, &Variables::default()).unwrap();
        Greeting::new(&config, config.listen, config.http_listen, config.pg_listen).directions()
    }

    #[test]
    fn the_defaults_need_no_options() {
        let expected = "  Console      http://127.0.0.1:7402/
  SQL shell    alluvium sql
  psql         psql -h 127.0.0.1 -p 7432 alluvium
  Load a file  alluvium ingest --create NAME FILE
";
        assert_eq!(directions(&[]), expected);
    }

    #[test]
    fn wildcard_addresses_become_loopback() {
        let text = directions(&[
            ("insecure", "true"),
            ("listen", "[::]:1"),
            ("http_listen", "0.0.0.0:2"),
            ("pg_listen", "[::]:3"),
        ]);
        for line in ["sql --addr '[::1]:1'\n", "http://127.0.0.1:2/\n", "psql -h ::1 -p 3 "] {
            assert!(text.contains(line), "{line}\n{text}");
        }
    }

    #[test]
    fn tls_and_authentication_add_their_options() {
        let text = directions(&[
            ("certs_dir", "/it's here"),
            ("advertise", "n1.example"),
            ("listen", "0.0.0.0:1"),
            ("pg_listen", "0.0.0.0:3"),
        ]);
        for line in [
            "https://127.0.0.1:7402/\n",
            r"sql --addr n1.example:1 --ca '/it'\''s here/ca.crt' --user admin",
            r"PGSSLROOTCERT='/it'\''s here/ca.crt' psql -h n1.example -p 3 -U admin alluvium",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
    }

    #[test]
    fn an_unknown_ca_is_left_to_the_user() {
        let text = directions(&[("tls_cert", "/a.crt"), ("tls_key", "/a.key")]);
        assert!(text.contains("alluvium sql --ca CA_FILE\n"), "{text}");
    }
}
