//! Tests of source precedence, aliases and error messages.

use super::*;

fn flags<const N: usize>(pairs: [(&'static str, &str); N]) -> Flags {
    pairs.into_iter().map(|(key, value)| (key, value.to_owned())).collect()
}

/// Loads the configuration from this file content, variables and flags.
fn load_all(
    file: &str,
    variables: Variables,
    mut configured: Flags,
) -> (tempfile::TempDir, Result<Config, ConfigError>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, file).unwrap();
    configured.insert(keys::CONFIG, path.to_str().unwrap().to_owned());
    let config = load(&configured, &variables);
    (dir, config)
}

/// Returns the error message, without the temporary directory in paths.
fn refused(file: &str, variables: Variables, configured: Flags) -> String {
    let (dir, config) = load_all(file, variables, configured);
    let place = format!("{}/", dir.path().display());
    config.expect_err("loading should fail").to_string().replace(&place, "")
}

fn flag_refused(key: &'static str, value: &str) -> String {
    load(&flags([(key, value)]), &Variables::default()).unwrap_err().to_string()
}

#[test]
fn by_default_a_node_listens_on_loopback() {
    let config = load(&Flags::new(), &Variables::default()).unwrap();
    assert_eq!(config.data_dir, PathBuf::from("./alluvium-data"));
    assert_eq!(config.name, "alluvium");
    let ports = [config.listen, config.peer_listen, config.http_listen, config.pg_listen];
    assert_eq!(
        ports.map(|addr| addr.to_string()),
        ["127.0.0.1:7400", "127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7432"]
    );
    assert_eq!(config.log.format, LogFormat::Text);
    assert_eq!((config.ready_file, config.tracing), (None, None));
    assert_eq!((config.segment_bytes, config.segment_age), (12 << 20, Duration::from_secs(300)));
    let limits = config.limits;
    assert_eq!((limits.query_timeout.as_secs(), limits.connection_age.as_secs()), (60, 3_600));
    assert_eq!((limits.spill_bytes, limits.connection_calls), (10 << 30, 128));
    assert_eq!((limits.message_bytes, limits.call_timeout.as_secs()), (4 << 20, 60));
    assert!(Memory::TOTAL_BYTES_MIN <= config.memory.total_bytes);
}

#[test]
fn flags_override_variables_and_variables_override_the_file() {
    let file = "name = 'file'\nlisten = '127.0.0.1:1'\nhttp_listen = '127.0.0.1:2'\n";
    let variables = [("ALLUVIUM_NAME", "variable"), ("ALLUVIUM_LISTEN", "127.0.0.1:3")];
    let (_dir, config) = load_all(file, variables.into(), flags([("name", "flag")]));
    let config = config.unwrap();
    assert_eq!(config.name, "flag");
    assert_eq!(config.listen.port(), 3);
    assert_eq!(config.http_listen.port(), 2);
    assert_eq!(config.pg_listen.port(), 7432);
}

#[test]
fn the_file_may_be_named_by_a_variable() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, "name = 'elsewhere'").unwrap();
    let variables = Variables::from([("ALLUVIUM_CONFIG", path.to_str().unwrap())]);
    assert_eq!(load(&Flags::new(), &variables).unwrap().name, "elsewhere");
}

/// A file with every key.
const EVERY_KEY: &str = "data_dir = 'd'\nname = 'n'\ncluster_name = 'k'\n\
    listen = 'localhost:0'\npeer_listen = '[::1]:0'\n\
    http_listen = '0.0.0.0:0'\npg_listen = '127.0.0.1:0'\nseeds = ['b:2', 'a:1']\n\
    metrics_listen = '127.0.0.1:0'\n\
    kafka_listen = '127.0.0.1:0'\nkafka_advertise = 'h:9'\nkafka_schema_registry = 'http://r'\n\
    kafka_connections = 9\nkafka_host_connections = 8\n\
    advertise = 'h'\nlocality = ['region=eu', 'zone=a']\nrejoin = true\n\
    accept_outdated = true\ndead_after = '7s'\nhold_cluster_version = 10\n\
    ready_file = 'r'\ninsecure = true\n\
    certs_dir = 'c'\njoin_token = 't'\nauth = 'required'\nadmin_password_file = 'p'\n\
    jwt_issuer = 'https://i'\njwt_audience = 'a'\njwt_keys = 'https://i/keys'\n\
    jwt_user_claim = 'upn'\n\
    log = 'warn,alluvium=debug'\nlog_format = 'json'\nmemory_bytes = 134217728\n\
    scrub_bytes = '2MB'\nundrop_window = '3h'\n\
    import_dir = 'i'\ntier_url = 'u'\nconnect_allow = ['h:1']\nsecret_key_file = 'k'\n\
    segment_bytes = '1MB'\nsegment_age = '2s'\ninject_view_panic = 'v'\n\
    query_timeout = '5s'\nquery_memory_bytes = '9MB'\nspill_bytes = '1GB'\n\
    transaction_timeout = '6s'\nresult_rows = 7\nresult_bytes = '8MB'\nconnection_calls = 3\n\
    subscription_history = '2m'\n\
    connection_age = '2h'\nmessage_bytes = '9MB'\ncall_timeout = '9s'\n\
    [tls]\ncert = 'tc'\nkey = 'tk'\nclient_ca = 'ta'\npeer_cert = 'pc'\n\
    peer_key = 'pk'\npeer_ca = 'pa'\ncrl = 'r.pem'\n\
    [tracing]\notlp_endpoint = 'http://c:4317'\nsampling_ratio = 0.25\n\
    service_name = 's'\n";

/// The values of [`EVERY_KEY`], as they are typed on a command line.
const EVERY_FLAG: [(&str, &str); 63] = [
    ("data_dir", "d"),
    ("name", "n"),
    ("cluster_name", "k"),
    ("listen", "localhost:0"),
    ("peer_listen", "[::1]:0"),
    ("http_listen", "0.0.0.0:0"),
    ("pg_listen", "127.0.0.1:0"),
    ("metrics_listen", "127.0.0.1:0"),
    ("kafka_listen", "127.0.0.1:0"),
    ("kafka_advertise", "h:9"),
    ("kafka_connections", "9"),
    ("kafka_host_connections", "8"),
    ("kafka_schema_registry", "http://r"),
    ("seeds", "a:1,b:2"),
    ("advertise", "h"),
    ("locality", "region=eu,zone=a"),
    ("rejoin", "true"),
    ("accept_outdated", "true"),
    ("dead_after", "7s"),
    ("hold_cluster_version", "10"),
    ("ready_file", "r"),
    ("insecure", "true"),
    ("certs_dir", "c"),
    ("join_token", "t"),
    ("tls_cert", "tc"),
    ("tls_key", "tk"),
    ("tls_client_ca", "ta"),
    ("tls_peer_cert", "pc"),
    ("tls_peer_key", "pk"),
    ("tls_peer_ca", "pa"),
    ("tls_crl", "r.pem"),
    ("auth", "required"),
    ("admin_password_file", "p"),
    ("jwt_issuer", "https://i"),
    ("jwt_audience", "a"),
    ("jwt_keys", "https://i/keys"),
    ("jwt_user_claim", "upn"),
    ("log", "warn,alluvium=debug"),
    ("log_format", "json"),
    ("tracing_otlp_endpoint", "http://c:4317"),
    ("tracing_sampling_ratio", "0.25"),
    ("tracing_service_name", "s"),
    ("memory_bytes", "128MB"),
    ("scrub_bytes", "2MB"),
    ("undrop_window", "3h"),
    ("import_dir", "i"),
    ("tier_url", "u"),
    ("connect_allow", "h:1"),
    ("secret_key_file", "k"),
    ("segment_bytes", "1MB"),
    ("segment_age", "2000ms"),
    ("query_timeout", "5s"),
    ("transaction_timeout", "6s"),
    ("query_memory_bytes", "9MB"),
    ("spill_bytes", "1GB"),
    ("result_rows", "7"),
    ("result_bytes", "8MB"),
    ("connection_calls", "3"),
    ("subscription_history", "2m"),
    ("connection_age", "2h"),
    ("message_bytes", "9MB"),
    ("call_timeout", "9s"),
    ("inject_view_panic", "v"),
];

#[test]
fn every_key_is_accepted_from_every_source() {
    let (_dir, config) = load_all(EVERY_KEY, Variables::default(), Flags::new());
    let from_file = config.unwrap();
    assert_eq!(from_file.locality, [("region", "eu"), ("zone", "a")].map(owned));
    assert_eq!(from_file.memory, Memory::share(128 << 20).with_tier_cache());
    assert_eq!(from_file.log.format, LogFormat::Json);
    assert!(from_file.listen.ip().is_loopback());
    assert_eq!(from_file.tracing.as_ref().map(|tracing| tracing.sampled_ppm), Some(250_000));

    let configured = EVERY_FLAG;
    assert_eq!(configured.len(), keys::KEYS.len(), "a key is missing from this test");
    let mut typed = flags(configured);
    let token = typed.remove("join_token").unwrap();
    let secrets = Variables::from([("ALLUVIUM_JOIN_TOKEN", token.as_str())]);
    assert_eq!(load(&typed, &secrets).unwrap(), from_file);
    let names = configured.map(|(key, value)| (format!("ALLUVIUM_{}", key.to_uppercase()), value));
    let variables = Variables::from(names.each_ref().map(|(name, value)| (name.as_str(), *value)));
    assert_eq!(load(&Flags::new(), &variables).unwrap(), from_file);
}

#[test]
fn certs_dir_enables_tls_on_all_listeners() {
    let all = [("certs_dir", "/c"), ("listen", "0.0.0.0:0"), ("peer_listen", "0.0.0.0:0")];
    let config = load(&flags(all), &Variables::default()).unwrap();
    assert!(config.insecure.is_empty());
    assert_eq!(config.tls.peer_ca.as_deref(), Some(Path::new("/c/ca.crt")));
    let clients = [("tls_cert", "c"), ("tls_key", "k"), ("peer_listen", "0.0.0.0:0")];
    let refused = load(&flags(clients), &Variables::default()).unwrap_err().to_string();
    assert!(refused.starts_with("--peer-listen = \"0.0.0.0:0\""), "{refused}");
    let insecure = flags([("insecure", "true"), ("http_listen", "0.0.0.0:0")]);
    assert_eq!(load(&insecure, &Variables::default()).unwrap().insecure, ["http_listen"]);
}

#[test]
fn the_metrics_listener_is_checked_like_the_others() {
    for (address, reason) in
        [("0.0.0.0:7403", "no certificate"), ("127.0.0.1:7402", "http_listen already uses")]
    {
        let loaded = load(&flags([("metrics_listen", address)]), &Variables::default());
        let refused = loaded.unwrap_err().to_string();
        assert!(refused.starts_with("--metrics-listen") && refused.contains(reason), "{refused}");
    }
}

fn owned((key, value): (&str, &str)) -> (String, String) {
    (key.to_owned(), value.to_owned())
}

#[test]
fn an_unknown_key_is_refused_with_the_nearest_one() {
    let none = Variables::default;
    let cases = [
        (
            refused("data-dir = 'x'", none(), Flags::new()),
            "unknown key data-dir in node.toml; did you mean data_dir?",
        ),
        (
            refused("lisen = 'x'", none(), Flags::new()),
            "unknown key lisen in node.toml; did you mean listen?",
        ),
        (
            refused("dir = 'x'", none(), Flags::new()),
            "unknown key dir in node.toml; did you mean data_dir?",
        ),
        (refused("[raft]\nx = 1", none(), Flags::new()), "unknown key raft in node.toml"),
        (refused("config = 'x'", none(), Flags::new()), "unknown key config in node.toml"),
        (
            refused("", [("ALLUVIUM_DATADIR", "x")].into(), Flags::new()),
            "unknown key ALLUVIUM_DATADIR in the environment; did you mean ALLUVIUM_DATA_DIR?",
        ),
        (
            refused("", [("ALLUVIUM_FOO", "x")].into(), Flags::new()),
            "unknown key ALLUVIUM_FOO in the environment",
        ),
    ];
    for (message, expected) in cases {
        assert_eq!(message, expected);
    }
}

#[test]
fn a_file_that_cannot_be_used_is_named() {
    let (_dir, config) = load_all("name = ", Variables::default(), Flags::new());
    let message = config.unwrap_err().to_string();
    assert!(message.contains("node.toml is not TOML"), "{message}");
    let message = flag_refused("config", "/nowhere/node.toml");
    assert!(message.starts_with("read the configuration file /nowhere/node.toml"), "{message}");
}

#[test]
fn an_invalid_value_is_rejected_with_its_source() {
    let listen = |value| flag_refused("listen", value);
    assert_eq!(
        listen("7400"),
        "--listen = \"7400\": no port; an address is HOST:PORT, such as 127.0.0.1:7400"
    );
    assert!(listen("127.0.0.1:70000").contains("\"70000\" is not a port"));
    assert!(listen("http://127.0.0.1:1").contains("HOST:PORT"));
    assert!(listen("::1:1").contains("HOST:PORT"));
    assert!(listen("0.0.0.0:7400").contains("--insecure"));
    assert!(flag_refused("tls_cert", "c").contains("--tls-key is missing"));
    assert!(flag_refused("tls_peer_ca", "c").contains("--tls-peer-cert is missing"));
    assert!(flag_refused("jwt_issuer", "i").contains("--jwt-audience is missing"));
    assert!(flag_refused("jwt_keys", "http://i.example/keys").contains("https://"));
    assert!(flag_refused("memory_bytes", "1MB").contains("at least 64MB"));
    assert!(flag_refused("segment_bytes", "1KB").contains("64KB"));
    assert!(flag_refused("answer_rows", "0").contains("greater than zero"));
    assert!(flag_refused("segment_age", "5").contains("a unit"));
    assert!(flag_refused("segment_age", "1ms").contains("100ms"));
    assert!(flag_refused("log_format", "xml").contains("text or json"));
    assert!(flag_refused("log", "alluvium=loud").contains("log filter"));
    for endpoint in ["c:4317", "http://c", "http://c:4317/v1/traces", "ftp://c:4317"] {
        assert!(flag_refused("tracing_otlp_endpoint", endpoint).contains("http://HOST:PORT"));
    }
    for ratio in ["1.5", "-0.1", "NaN", "10%"] {
        assert!(flag_refused("tracing_sampling_ratio", ratio).contains("from 0 to 1"));
    }
    assert!(flag_refused("locality", "eu").contains("KEY=VALUE"));
    assert!(flag_refused("locality", "zone=a,zone=b").contains("twice"));
    assert!(flag_refused("insecure", "perhaps").contains("true or false"));
    assert!(flag_refused("name", "-x").contains("a name is"));
    let message = refused("[log]\nlevel = 'info'", Variables::default(), Flags::new());
    assert_eq!(message, "node.toml: log = \"…\": expected a single value, found a section");
    let message = refused("insecure = 'maybe'", Variables::default(), Flags::new());
    assert_eq!(message, "node.toml: insecure = \"maybe\": must be true or false");
    let message = refused("", [("ALLUVIUM_LISTEN", "x")].into(), Flags::new());
    assert!(message.starts_with("ALLUVIUM_LISTEN = \"x\": no port"), "{message}");
}

#[test]
fn seeds_are_read_in_any_order_and_checked() {
    assert!(flag_refused("seeds", "a:1,b").contains("\"b\": no port"));
    let config = load(&flags([("seeds", "b:2, a:1,b:2")]), &Variables::default()).unwrap();
    assert_eq!(config.seeds, ["a:1", "b:2"]);
    assert!(flag_refused("advertise", "a:1").contains("without a port"));
}

#[test]
fn a_join_token_is_rejected_as_a_flag_and_never_printed() {
    let typed = flags([("join_token", "secret"), ("certs_dir", "/c")]);
    assert_eq!(
        refused("", Variables::default(), typed),
        "--join-token = \"…\": other users of this machine can read command-line arguments; set \
         ALLUVIUM_JOIN_TOKEN, or join_token in the configuration file"
    );
    let missing_companion = refused("", [("ALLUVIUM_JOIN_TOKEN", "secret")].into(), Flags::new());
    assert_eq!(
        missing_companion,
        "ALLUVIUM_JOIN_TOKEN = \"…\": ALLUVIUM_CERTS_DIR is missing; this setting requires it"
    );
}

#[test]
fn passwords_in_addresses_are_refused_and_not_repeated() {
    for (key, address) in [
        ("tracing_otlp_endpoint", "http://ann:secret@c:4317"),
        ("tracing_otlp_endpoint", "http://secret@c:4317"),
        ("jwt_keys", "https://ann:secret@c:4317"),
    ] {
        let message = flag_refused(key, address);
        assert!(message.contains("://…@c:4317\""), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
}

#[test]
fn two_listeners_cannot_share_a_port() {
    let message = flag_refused("pg_listen", "127.0.0.1:7400");
    assert_eq!(message, "--pg-listen = \"127.0.0.1:7400\": listen already uses this port");
    let message = flag_refused("listen", "127.0.0.1:7432");
    assert_eq!(message, "--listen = \"127.0.0.1:7432\": pg_listen already uses this port");
}

#[test]
fn every_key_is_documented() {
    let document = include_str!("../../../../../docs/CONFIGURATION.md");
    for key in keys::KEYS {
        let variable = key.name.to_uppercase();
        let row = format!("| `--{}` | `{}` | `ALLUVIUM_{variable}` | ", key.flag, key.name);
        let line = document.lines().find(|line| line.starts_with(&row));
        let line = line.unwrap_or_else(|| panic!("docs/CONFIGURATION.md has no row {row}"));
        let default = format!("`{}`", key.default);
        assert!(key.default.is_empty() || line.contains(&default), "{line}");
    }
}

#[test]
fn an_alias_works_in_every_source() {
    let none = Variables::default;
    let variables = [("ALLUVIUM_ANSWER_ROWS", "7"), ("ALLUVIUM_ANSWER_BYTES", "8MB")];
    let expected = load(&flags([("result_rows", "7"), ("result_bytes", "8MB")]), &none()).unwrap();
    assert_eq!((expected.limits.result_rows, expected.limits.result_bytes), (7, 8 << 20));
    for (_dir, config) in [
        load_all("answer_rows = 7\nanswer_bytes = '8MB'", none(), Flags::new()),
        load_all("", variables.into(), Flags::new()),
        load_all("", none(), flags([("answer_rows", "7"), ("answer_bytes", "8MB")])),
    ] {
        assert_eq!(config.unwrap(), expected);
    }
}

#[test]
fn a_later_source_wins_under_either_name() {
    const NAMES: [&str; 2] = ["result_rows", "answer_rows"];
    for (in_file, in_environment) in NAMES.into_iter().flat_map(|a| NAMES.map(|b| (a, b))) {
        let file = format!("{in_file} = 1");
        let variable = Origin::Environment.spell(in_environment);
        let rows = |flags| {
            let (_dir, config) = load_all(&file, [(variable.as_str(), "2")].into(), flags);
            config.unwrap().limits.result_rows
        };
        assert_eq!(rows(Flags::new()), 2, "{in_file} {variable}");
        for flag in NAMES {
            assert_eq!(rows(flags([(flag, "3")])), 3, "{in_file} {variable} {flag}");
        }
    }
}

#[test]
fn an_error_names_the_key_or_alias_as_written() {
    for (file, variable, flag, expected) in [
        ("answer_rows = 0", "", "", "node.toml: answer_rows"),
        ("result_rows = 0", "", "", "node.toml: result_rows"),
        ("result_rows = 1", "0", "", "ALLUVIUM_ANSWER_ROWS"),
        ("", "1", "result_rows", "--result-rows"),
        ("result_rows = 1", "", "answer_rows", "--answer-rows"),
    ] {
        let typed = if flag.is_empty() { Flags::new() } else { flags([(flag, "0")]) };
        let message = refused(file, [("ALLUVIUM_ANSWER_ROWS", variable)].into(), typed);
        assert_eq!(message, format!("{expected} = \"0\": must be greater than zero"));
    }
}

#[test]
fn a_key_and_its_alias_in_one_source_are_rejected() {
    assert_eq!(
        refused("result_rows = 1\nanswer_rows = 2", Variables::default(), Flags::new()),
        "node.toml: result_rows = \"1\": answer_rows is the same setting; use only one"
    );
}
