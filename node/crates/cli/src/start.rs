//! The flags of `alluvium start`: `--config`, and one flag for each key in
//! [`alluvium_base::config::keys`].

use std::fmt;

use alluvium_base::config::keys::{self, ALIASES, CONFIG, KEYS, Key};
use alluvium_base::config::{Config, ConfigError, Flags, Variables};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

/// Arguments of `alluvium start`.
#[derive(Clone, Default)]
pub struct StartArgs {
    flags: Flags,
}

impl StartArgs {
    /// Loads the node's configuration from the file, the environment and these flags.
    pub fn load(&self, variables: &Variables) -> Result<Config, ConfigError> {
        alluvium_base::config::load(&self.flags, variables)
    }
}

/// Prints only the keys. A secret passed as a flag stays here until validation rejects it.
impl fmt::Debug for StartArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StartArgs").field(&self.flags.keys()).finish()
    }
}

impl FromArgMatches for StartArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<StartArgs, clap::Error> {
        let mut args = StartArgs::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let names = keys::names().chain([CONFIG]);
        for name in names {
            if let Some(value) = matches.get_one::<String>(name) {
                self.flags.insert(name, value.clone());
            }
        }
        Ok(())
    }
}

impl Args for StartArgs {
    fn augment_args(command: Command) -> Command {
        let config = Arg::new(CONFIG)
            .long(CONFIG)
            .value_name("FILE")
            .help("TOML configuration file; keys use _ for -, as in data_dir = \"/srv/alluvium\"");
        let help = "Each flag is also a configuration key and an environment variable: --data-dir, \
             data_dir, ALLUVIUM_DATA_DIR.\nFlags override variables, which override the file.";
        command.args([config]).args(KEYS.iter().flat_map(with_alias)).after_help(help)
    }

    fn augment_args_for_update(command: Command) -> Command {
        StartArgs::augment_args(command)
    }
}

/// Returns the flag of a key, followed by that of its alias. An alias is a flag of its own because
/// clap does not report which spelling was used, and errors name the one that the user typed.
fn with_alias(key: &'static Key) -> impl Iterator<Item = Arg> {
    let aliases = ALIASES.iter().filter(|alias| alias.key == key.name).map(|alias| {
        let help = format!("Alias of --{}", key.flag);
        Arg::new(alias.name)
            .long(alias.flag)
            .value_name(key.value_name.unwrap_or("VALUE"))
            .help(help)
    });
    [arg(key)].into_iter().chain(aliases)
}

fn arg(key: &'static Key) -> Arg {
    let help = match key.default {
        "" => key.help.to_owned(),
        default if key.name == "name" => {
            format!("{} [default: {default}, with a suffix if it has seeds and no TLS]", key.help)
        }
        default => format!("{} [default: {default}]", key.help),
    };
    let arg = Arg::new(key.name).long(key.flag).help(help);
    match key.value_name {
        Some(name) => arg.value_name(name),
        // Accepts both `--insecure` and `--insecure=false`.
        None => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_name("true|false")
            .action(ArgAction::Set),
    }
}

/// Arguments of `alluvium init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// The node's configuration.
    #[command(flatten)]
    pub start: StartArgs,
}

#[cfg(test)]
mod tests {
    use alluvium_core::meta::access::Verifiers;
    use alluvium_core::meta::access::caller::Secret;
    use alluvium_net::tls::ca::CertificateAndKey;
    use clap::Parser;

    use super::*;
    use crate::command::Cli;

    fn start(line: &str) -> Result<Config, String> {
        let cli = Cli::try_parse_from(line.split(' ')).map_err(|error| error.to_string())?;
        let crate::command::Command::Start(args) = cli.command else { panic!("{cli:?}") };
        args.load(&Variables::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn an_alias_is_accepted_and_shown_in_help() {
        let config = start("alluvium start --answer-rows 7").unwrap();
        assert_eq!(config, start("alluvium start --result-rows 7").unwrap());
        let message = start("alluvium start --answer-rows 0").unwrap_err();
        assert!(message.starts_with("--answer-rows = "), "{message}");
        let help = start("alluvium start --help").unwrap_err();
        for alias in ALIASES {
            assert!(help.contains(&format!("--{}", alias.flag)), "{}", alias.name);
        }
    }

    #[test]
    fn flags_reach_the_configuration() {
        let line = "alluvium start --data-dir /d --listen 0.0.0.0:0 --insecure --name n1";
        let config = start(line).unwrap();
        assert_eq!(config.data_dir, std::path::Path::new("/d"));
        assert_eq!(config.listen.to_string(), "0.0.0.0:0");
        assert_eq!(config.name, "n1");
        assert!(start("alluvium start --listen 0.0.0.0:0 --insecure=false").is_err());
    }

    #[test]
    fn a_misspelt_flag_is_refused_with_the_nearest_one() {
        let message = start("alluvium start --data-dri x").unwrap_err();
        assert!(message.contains("'--data-dir'"), "{message}");
    }

    #[test]
    fn help_shows_every_key_with_its_default() {
        let help = Cli::try_parse_from(["alluvium", "start", "--help"]).unwrap_err().to_string();
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        for key in KEYS {
            assert_eq!(key.flag, key.name.replace('_', "-"));
            assert!(help.contains(&format!("--{}", key.flag)), "{}", key.name);
            assert!(help.contains("[default: "), "{}", key.name);
            assert!(help.contains(key.default), "{}", key.name);
        }
    }

    #[test]
    fn debug_output_hides_secrets() {
        const SECRET: &str = "hunter2";
        let variables = Variables::from([("ALLUVIUM_JOIN_TOKEN", SECRET)]);
        let config =
            alluvium_base::config::load(&Flags::from([("certs_dir", "/c".to_owned())]), &variables)
                .unwrap();
        assert_eq!(config.join_token.as_ref().map(|join| join.token.expose()), Some(SECRET));
        let typed = Cli::try_parse_from(["alluvium", "start", "--join-token", SECRET]).unwrap();
        let made = CertificateAndKey { certificate: String::new(), key: SECRET.into() };
        let verifiers = Verifiers {
            iterations: 4_096,
            salt: vec![201; 16],
            stored_key: [201; 32],
            server_key: [201; 32],
            argon2: SECRET.into(),
            sha512: None,
        };
        let holders: [&dyn fmt::Debug; 6] =
            [&Secret::new(SECRET), &variables, &config, &typed, &made, &verifiers];
        for holder in holders {
            let shown = format!("{holder:?}");
            assert!(!shown.contains(SECRET) && !shown.contains("201, 201"), "{shown}");
        }
    }
}
