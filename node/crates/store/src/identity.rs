//! The identity, format and token files of a data directory. They are written once and checked at
//! every startup.

use std::path::Path;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::version::NEWEST_VERSION;

use crate::error::StoreError;
use crate::files;

const FILE: &str = "identity";
const FORMAT_FILE: &str = "format";
const TOKEN_FILE: &str = "token";

/// The format marker that [`check_format`] writes to a new directory and expects in an existing
/// one.
const FORMAT: &str = "alluvium data directory, format 1";

/// The text between [`FORMAT`] and the cluster version that a release must support, if one follows.
const VERSION_LABEL: &str = ", cluster version ";

/// The node that owns a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node's cluster, chosen at random when the cluster was created.
    pub cluster_id: u128,
    /// The node's id in that cluster. It is never reused for another data directory.
    pub node_id: NodeId,
    /// The human-readable name of the node.
    pub name: String,
    /// The human-readable name of the cluster, if any. Directories that predate cluster names have
    /// none.
    pub cluster_name: Option<String>,
}

/// Writes the format marker of a new directory, or checks that of an existing one.
pub(crate) fn check_format(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(FORMAT_FILE);
    match std::fs::read_to_string(&path) {
        Ok(found) if is_supported(found.trim_end()) => Ok(()),
        Ok(found) => {
            let found = found.trim_end().to_owned();
            Err(StoreError::Format { dir: dir.to_path_buf(), found, known: FORMAT })
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            files::write_atomic(dir, FORMAT_FILE, format!("{FORMAT}\n").as_bytes())
        }
        Err(error) => Err(StoreError::io("read", &path)(error)),
    }
}

fn is_supported(marker: &str) -> bool {
    match marker.split_once(VERSION_LABEL) {
        Some((format, version)) => {
            format == FORMAT && version.parse().is_ok_and(|version: u32| version <= NEWEST_VERSION)
        }
        None => marker == FORMAT,
    }
}

/// Adds a cluster version to the format marker, so that releases without it refuse the directory.
pub(crate) fn require_version(dir: &Path, version: u32) -> Result<(), StoreError> {
    let marker = format!("{FORMAT}{VERSION_LABEL}{version}\n");
    if std::fs::read_to_string(dir.join(FORMAT_FILE)).is_ok_and(|found| found == marker) {
        return Ok(());
    }
    files::write_atomic(dir, FORMAT_FILE, marker.as_bytes())
}

/// Reads the identity, if the directory has one.
pub(crate) fn read(dir: &Path) -> Result<Option<Identity>, StoreError> {
    let path = dir.join(FILE);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(StoreError::io("read", &path)(error)),
    };
    match parse(&text) {
        Some(identity) => Ok(Some(identity)),
        None => {
            let source = std::io::Error::from(std::io::ErrorKind::InvalidData);
            Err(StoreError::io("parse", &path)(source))
        }
    }
}

/// Returns the directory's random token, storing `candidate` if it has none yet. The cluster uses
/// the token to tell directories apart, even before they have an identity.
pub(crate) fn token(dir: &Path, candidate: u128) -> Result<u128, StoreError> {
    let path = dir.join(TOKEN_FILE);
    match std::fs::read_to_string(&path) {
        Ok(text) => u128::from_str_radix(text.trim_end(), 16).map_err(|_| {
            let source = std::io::Error::from(std::io::ErrorKind::InvalidData);
            StoreError::io("parse", &path)(source)
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            files::write_atomic(dir, TOKEN_FILE, format!("{candidate:032x}\n").as_bytes())?;
            Ok(candidate)
        }
        Err(error) => Err(StoreError::io("read", &path)(error)),
    }
}

/// Writes the identity atomically.
pub(crate) fn write(dir: &Path, identity: &Identity) -> Result<(), StoreError> {
    files::write_atomic(dir, FILE, format(identity).as_bytes())
}

fn format(identity: &Identity) -> String {
    let Identity { cluster_id, node_id, name, cluster_name } = identity;
    let name = name.escape_default();
    let mut body = format!("cluster {cluster_id:032x}\nnode {}\nname {name}\n", node_id.0);
    if let Some(cluster_name) = cluster_name {
        // This line comes last, because older releases stop reading before it.
        body.push_str(&format!("cluster-name {}\n", cluster_name.escape_default()));
    }
    let checksum = crc32fast::hash(body.as_bytes());
    format!("{body}checksum {checksum:08x}\n")
}

fn parse(text: &str) -> Option<Identity> {
    let at = text.find("checksum ")?;
    let (body, rest) = text.split_at(at);
    let checksum = u32::from_str_radix(rest.strip_prefix("checksum ")?.trim_end(), 16).ok()?;
    if checksum != crc32fast::hash(body.as_bytes()) {
        return None;
    }
    let mut lines = body.lines();
    let cluster_id = u128::from_str_radix(lines.next()?.strip_prefix("cluster ")?, 16).ok()?;
    let node_id = NodeId(lines.next()?.strip_prefix("node ")?.parse().ok()?);
    let name = unescape(lines.next()?.strip_prefix("name ")?)?;
    let cluster_name = match lines.next() {
        Some(line) => Some(unescape(line.strip_prefix("cluster-name ")?)?),
        None => None,
    };
    Some(Identity { cluster_id, node_id, name, cluster_name })
}

/// Reverses [`str::escape_default`].
fn unescape(text: &str) -> Option<String> {
    let mut name = String::new();
    let mut rest = text.chars();
    while let Some(letter) = rest.next() {
        if letter != '\\' {
            name.push(letter);
            continue;
        }
        match rest.next()? {
            't' => name.push('\t'),
            'r' => name.push('\r'),
            'n' => name.push('\n'),
            'u' => {
                let digits: String =
                    rest.by_ref().skip(1).take_while(|&letter| letter != '}').collect();
                name.push(char::from_u32(u32::from_str_radix(&digits, 16).ok()?)?);
            }
            other => name.push(other),
        }
    }
    Some(name)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn identity_round_trips_and_detects_corruption() {
        let named = Identity {
            cluster_id: 0x1234_5678_9abc_def0_0fed_cba9_8765_4321,
            node_id: NodeId(7),
            name: "köln \"1\"\n\\x".into(),
            cluster_name: Some("prod-1".into()),
        };
        assert_eq!(parse(&format(&named)).as_ref(), Some(&named));
        let identity = Identity { cluster_name: None, ..named };
        let text = format(&identity);
        assert_eq!(parse(&text), Some(identity));
        assert_eq!(parse(&text.replace("node 7", "node 8")), None);
        assert_eq!(parse(""), None);
    }

    #[test]
    fn the_first_token_is_permanent() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(token(dir.path(), 7).unwrap(), 7);
        assert_eq!(token(dir.path(), 8).unwrap(), 7);
        std::fs::write(dir.path().join(TOKEN_FILE), "x").unwrap();
        assert!(token(dir.path(), 9).is_err());
    }

    #[test]
    fn rejects_an_unknown_format() {
        let dir = tempfile::tempdir().unwrap();
        check_format(dir.path()).unwrap();
        check_format(dir.path()).unwrap();
        require_version(dir.path(), NEWEST_VERSION).unwrap();
        check_format(dir.path()).unwrap();
        require_version(dir.path(), NEWEST_VERSION + 1).unwrap();
        assert_matches!(check_format(dir.path()), Err(StoreError::Format { .. }));
        std::fs::write(dir.path().join(FORMAT_FILE), "alluvium data directory, format 2\n")
            .unwrap();
        assert_matches!(check_format(dir.path()), Err(StoreError::Format { .. }));
    }
}
