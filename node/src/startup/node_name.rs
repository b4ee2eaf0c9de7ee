//! The name of a node for which none is configured.
//!
//! A new node with seeds appends a random suffix to the default name, and keeps the result in its
//! data directory. A node without seeds needs none, since a cluster has only one such founder.

use alluvium_base::clock;
use alluvium_base::config::Config;
use alluvium_store::{Replacement, Store};

/// The default of the key `name`.
const DEFAULT: &str = "alluvium";

/// The hexadecimal digits in a suffix. Two of 50 nodes collide in one cluster of about 14,000.
const SUFFIX_DIGITS: usize = 6;

/// Returns the configured name, or else the default one of this node.
pub(super) fn choose(config: &Config, store: &Store) -> anyhow::Result<String> {
    // A certificate is issued for a name before the node starts.
    let has_certificate = config.tls.peers.is_some() || config.join_token.is_some();
    if has_certificate || config.is_name_configured {
        return Ok(config.name.clone());
    }
    let stored = store.identity()?.or_else(|| Replacement(store.dir()).former().pop());
    let has_seeds = !config.seeds.is_empty() || !config.discoveries.is_empty();
    Ok(match stored {
        Some(identity) if is_default(&identity.name) => identity.name,
        None if has_seeds => with_suffix(clock::random_id()),
        Some(_) | None => DEFAULT.to_owned(),
    })
}

/// Returns true if one node can have had both names. The suffix is lost with the data directory.
pub(super) fn are_equivalent(left: &str, right: &str) -> bool {
    left == right || (is_default(left) && is_default(right))
}

fn with_suffix(random: u64) -> String {
    let digits = format!("{random:016x}");
    format!("{DEFAULT}-{}", &digits[..SUFFIX_DIGITS])
}

fn is_default(name: &str) -> bool {
    let Some((prefix, suffix)) = name.split_once('-') else { return name == DEFAULT };
    prefix == DEFAULT
        && suffix.len() == SUFFIX_DIGITS
        && suffix.bytes().all(|digit| digit.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use alluvium_base::config::keys;

    use super::*;

    #[test]
    fn only_default_names_are_equivalent_to_others() {
        assert_eq!(keys::find("name").unwrap().default, DEFAULT);
        assert!(are_equivalent(&with_suffix(0), &with_suffix(u64::MAX)));
        assert!(are_equivalent(DEFAULT, &with_suffix(0)));
        for name in ["n1", "alluvium-1", "alluvium-europe", "other-abcdef"] {
            assert!(are_equivalent(name, name));
            assert!(!are_equivalent(name, DEFAULT), "{name}");
        }
    }
}
