//! The addresses to which SQL may make a node connect.
//!
//! The decision is made for each address that a name has resolved to, so that the owner of a name
//! cannot point it at something else.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;

/// The IPv6 address of AWS's instance metadata. Its IPv4 address, like Azure's, is link-local.
const METADATA_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// The value of `connect_allow`. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList(Vec<(Hosts, Option<u16>)>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Hosts {
    Name(String),
    /// All names with this ending, which starts with a dot.
    Domain(String),
    Network(IpNet),
}

impl AllowList {
    /// Parses entries that are separated by commas.
    pub fn parse(text: &str) -> Result<AllowList, String> {
        let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        let parsed = entries.map(|entry| {
            parse_entry(entry).ok_or_else(|| {
                format!(
                    "\"{entry}\" is not a host name, *.domain, address or network such as \
                     10.0.0.0/8, with an optional :port"
                )
            })
        });
        parsed.collect::<Result<_, _>>().map(AllowList)
    }

    /// Returns true if an entry could allow some address of `host`. No other name is resolved.
    #[must_use]
    pub fn may_allow(&self, host: &str, port: u16) -> bool {
        self.on_port(port).any(|hosts| matches!(hosts, Hosts::Network(_)) || hosts.names(host))
    }

    /// Returns true if the node may connect to `address`, to which `host` has resolved.
    #[must_use]
    pub fn allows(&self, host: &str, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        self.on_port(address.port()).any(|hosts| match hosts {
            Hosts::Network(network) if is_reserved(ip) => *network == IpNet::from(ip),
            Hosts::Network(network) => network.contains(&ip),
            Hosts::Name(_) => hosts.names(host) && !is_reserved(ip),
            Hosts::Domain(_) => hosts.names(host) && !is_reserved(ip) && !is_internal(ip),
        })
    }

    fn on_port(&self, port: u16) -> impl Iterator<Item = &Hosts> {
        let entries = self.0.iter().filter(move |(_, only)| only.is_none_or(|only| only == port));
        entries.map(|(hosts, _)| hosts)
    }
}

impl Hosts {
    fn names(&self, host: &str) -> bool {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        match self {
            Hosts::Name(name) => host == *name,
            Hosts::Domain(ending) => host.ends_with(ending),
            Hosts::Network(_) => false,
        }
    }
}

fn parse_entry(entry: &str) -> Option<(Hosts, Option<u16>)> {
    if let Some(hosts) = parse_hosts(entry) {
        return Some((hosts, None));
    }
    let (hosts, port) = entry.rsplit_once(':')?;
    Some((parse_hosts(hosts)?, Some(port.parse().ok()?)))
}

fn parse_hosts(text: &str) -> Option<Hosts> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(text);
    if let Ok(network) = bare.parse().or_else(|_| bare.parse::<IpAddr>().map(IpNet::from)) {
        return Some(Hosts::Network(network));
    }
    let text = text.to_ascii_lowercase();
    let name = text.strip_prefix("*.").unwrap_or(&text);
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    name.split('.').all(is_label).then(|| match text.strip_prefix('*') {
        Some(ending) => Hosts::Domain(ending.to_owned()),
        None => Hosts::Name(text.clone()),
    })
}

/// Returns true for an address that only an entry of its own allows, such as a metadata service's.
fn is_reserved(ip: IpAddr) -> bool {
    ip.is_unspecified()
        || match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local() || ip == METADATA_V6,
        }
}

fn is_internal(ip: IpAddr) -> bool {
    ip.is_loopback()
        || match ip {
            // The second range is 100.64.0.0/10, which clouds and overlay networks use inside.
            IpAddr::V4(ip) => ip.is_private() || matches!(ip.octets(), [100, 64..=127, ..]),
            IpAddr::V6(ip) => ip.is_unique_local(),
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_resolved_address_decides() {
        for (list, host, address, expected) in [
            ("", "localhost", "127.0.0.1:80", false),
            ("db.internal:5432", "DB.internal.", "10.0.0.1:5432", true),
            ("db.internal:5432", "db.internal", "10.0.0.1:5433", false),
            ("db.internal", "db.internal", "169.254.1.1:80", false),
            ("*.example.com", "a.b.example.com", "192.0.2.1:443", true),
            ("*.example.com", "badexample.com", "192.0.2.1:443", false),
            ("*.example.com", "a.example.com", "127.0.0.1:443", false),
            ("*.example.com", "a.example.com", "[::ffff:10.0.0.1]:443", false),
            ("10.0.0.0/8:443, [::1]:1", "any", "10.1.2.3:443", true),
            ("10.0.0.0/8:443, [::1]:1", "any", "[::1]:1", true),
            ("10.0.0.0/8", "any", "11.1.2.3:443", false),
            ("0.0.0.0/0", "any", "169.254.1.1:80", false),
            ("0.0.0.0/0", "any", "0.0.0.0:80", false),
            ("169.254.1.1", "any", "169.254.1.1:80", true),
        ] {
            let allowed = AllowList::parse(list).unwrap().allows(host, address.parse().unwrap());
            assert_eq!(allowed, expected, "{list} for {host} at {address}");
        }
    }

    #[test]
    fn a_malformed_entry_is_named() {
        for entry in ["*", "http://a", "a:port", "10.0.0.0/33", "a..b", "a.*.b"] {
            assert!(AllowList::parse(&format!("ok,{entry}")).unwrap_err().contains(entry));
        }
    }
}
