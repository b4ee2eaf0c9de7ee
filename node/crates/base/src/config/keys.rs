//! The list of configuration keys. Flags, file keys, variables and help are derived from it, and a
//! test checks `docs/CONFIGURATION.md` against it.
//!
//! Add a key only when a user needs it. Otherwise use a constant, and document its value.

/// The key that names the configuration file. It is not allowed in the file itself.
pub const CONFIG: &str = "config";

/// A key: `data_dir` in a file, `ALLUVIUM_DATA_DIR` in the environment, `--data-dir` as a flag.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name in a file.
    pub name: &'static str,
    /// The flag without its leading dashes: the name with `-` for `_`.
    pub flag: &'static str,
    /// The placeholder for the value in help, or `None` for a boolean key.
    pub value_name: Option<&'static str>,
    /// The default value. Empty if there is none or if `help` describes it.
    pub default: &'static str,
    /// A one-line description.
    pub help: &'static str,
}

/// All keys, in the order of the help text.
pub const KEYS: &[Key] = &[
    Key {
        name: "data_dir",
        flag: "data-dir",
        value_name: Some("DIR"),
        default: "./alluvium-data",
        help: "Directory for the node's data",
    },
    Key {
        name: "name",
        flag: "name",
        value_name: Some("NAME"),
        default: "alluvium",
        help: "Name of this node",
    },
    Key {
        name: "cluster_name",
        flag: "cluster-name",
        value_name: Some("NAME"),
        default: "",
        help: "Name of the cluster; the node does not join a cluster with another name \
               [default: none, join the cluster of the seeds]",
    },
    Key {
        name: "listen",
        flag: "listen",
        value_name: Some("HOST:PORT"),
        default: "127.0.0.1:7400",
        help: "Address for gRPC clients; port 0 picks a free port",
    },
    Key {
        name: "peer_listen",
        flag: "peer-listen",
        value_name: Some("HOST:PORT"),
        default: "127.0.0.1:7401",
        help: "Address for other nodes",
    },
    Key {
        name: "http_listen",
        flag: "http-listen",
        value_name: Some("HOST:PORT"),
        default: "127.0.0.1:7402",
        help: "Address for HTTP: /livez, /readyz, /metrics and /v1/sql",
    },
    Key {
        name: "pg_listen",
        flag: "pg-listen",
        value_name: Some("HOST:PORT"),
        default: "127.0.0.1:7432",
        help: "Address for the PostgreSQL protocol",
    },
    Key {
        name: "kafka_listen",
        flag: "kafka-listen",
        value_name: Some("HOST:PORT"),
        default: "",
        help: "Address for Kafka's protocol [default: none]",
    },
    Key {
        name: "kafka_advertise",
        flag: "kafka-advertise",
        value_name: Some("HOST:PORT"),
        default: "",
        help: "Address at which Kafka clients reach this node [default: the advertised host, with \
               the port of --kafka-listen]",
    },
    Key {
        name: "kafka_connections",
        flag: "kafka-connections",
        value_name: Some("COUNT"),
        default: "",
        help: "Most connections of Kafka clients [default: 1000]",
    },
    Key {
        name: "kafka_host_connections",
        flag: "kafka-host-connections",
        value_name: Some("COUNT"),
        default: "",
        help: "Most connections of Kafka clients from one other machine [default: 100]",
    },
    Key {
        name: "kafka_schema_registry",
        flag: "kafka-schema-registry",
        value_name: Some("URL"),
        default: "",
        help: "Schema registry for the values of Kafka producers; --connect-allow must allow it",
    },
    Key {
        name: "metrics_listen",
        flag: "metrics-listen",
        value_name: Some("HOST:PORT"),
        default: "",
        help: "Address that serves only health checks and metrics [default: none]",
    },
    Key {
        name: "seeds",
        flag: "seeds",
        value_name: Some("HOST:PORT,…"),
        default: "",
        help: "Peer addresses of the cluster to join or create, or a discovery method such as \
               dns:NAME:PORT or provider=aws tag_key=… tag_value=… [default: none, create a \
               single-node cluster that others may join]",
    },
    Key {
        name: "advertise",
        flag: "advertise",
        value_name: Some("HOST"),
        default: "",
        help: "Host at which others reach this node [default: the listen address, or the \
               machine's name]",
    },
    Key {
        name: "locality",
        flag: "locality",
        value_name: Some("KEY=VALUE,…"),
        default: "",
        help: "Location of this node, widest tier first, such as region=eu,zone=a [default: none]",
    },
    Key {
        name: "rejoin",
        flag: "rejoin",
        value_name: None,
        default: "false",
        help: "Let a node that was removed from the cluster discard its data directory, so that \
               its next start joins as a new node; and let a new node decommission the dead \
               member whose name and address it has",
    },
    Key {
        name: "accept_outdated",
        flag: "accept-outdated",
        value_name: None,
        default: "false",
        help: "Start even though the data directory is an outdated copy; use it for one start, \
               when the directories of all nodes are outdated",
    },
    Key {
        name: "dead_after",
        flag: "dead-after",
        value_name: Some("DURATION"),
        default: "5m",
        help: "Time after which a dead node's replicas are recreated on other nodes",
    },
    Key {
        name: "hold_cluster_version",
        flag: "hold-cluster-version",
        value_name: Some("VERSION"),
        default: "",
        help: "Keeps the cluster version from rising above this one, so that nodes can return to \
               the previous release [default: none, rise once all nodes are upgraded]",
    },
    Key {
        name: "ready_file",
        flag: "ready-file",
        value_name: Some("FILE"),
        default: "",
        help: "File to which the node writes its addresses, as JSON, once it serves requests \
               [default: none]",
    },
    Key {
        name: "certs_dir",
        flag: "certs-dir",
        value_name: Some("DIR"),
        default: "",
        help: "Directory of certificates from `alluvium cert`; enables TLS on all listeners \
               [default: none]",
    },
    Key {
        name: "tls_cert",
        flag: "tls-cert",
        value_name: Some("FILE"),
        default: "",
        help: "Certificate presented to clients [default: none]",
    },
    Key {
        name: "tls_key",
        flag: "tls-key",
        value_name: Some("FILE"),
        default: "",
        help: "Private key of tls_cert [default: none]",
    },
    Key {
        name: "tls_client_ca",
        flag: "tls-client-ca",
        value_name: Some("FILE"),
        default: "",
        help: "CA that signs client certificates [default: none]",
    },
    Key {
        name: "tls_peer_cert",
        flag: "tls-peer-cert",
        value_name: Some("FILE"),
        default: "",
        help: "Certificate presented to other nodes [default: none]",
    },
    Key {
        name: "tls_peer_key",
        flag: "tls-peer-key",
        value_name: Some("FILE"),
        default: "",
        help: "Private key of tls_peer_cert [default: none]",
    },
    Key {
        name: "tls_peer_ca",
        flag: "tls-peer-ca",
        value_name: Some("FILE"),
        default: "",
        help: "CA that signs node certificates [default: none]",
    },
    Key {
        name: "tls_crl",
        flag: "tls-crl",
        value_name: Some("FILE"),
        default: "",
        help: "Certificate revocation list; the file need not exist [default: none]",
    },
    Key {
        name: "join_token",
        flag: "join-token",
        value_name: Some("TOKEN"),
        default: "",
        help: "Token from `alluvium cert token` that fetches certificates if certs_dir has none. \
               It is a secret, so the flag is rejected: use the file or ALLUVIUM_JOIN_TOKEN \
               [default: none]",
    },
    Key {
        name: "insecure",
        flag: "insecure",
        value_name: None,
        default: "false",
        help: "Allow listening beyond loopback without TLS",
    },
    Key {
        name: "auth",
        flag: "auth",
        value_name: Some("none|required"),
        default: "",
        help: "Require clients to authenticate [default: none on loopback or with --insecure, \
               otherwise required]",
    },
    Key {
        name: "admin_password_file",
        flag: "admin-password-file",
        value_name: Some("FILE"),
        default: "",
        help: "File with the password of the user admin, who is created if authentication is \
               required and no user exists [default: none]",
    },
    Key {
        name: "jwt_issuer",
        flag: "jwt-issuer",
        value_name: Some("ISSUER"),
        default: "",
        help: "Accept JSON Web Tokens with this iss claim [default: none]",
    },
    Key {
        name: "jwt_audience",
        flag: "jwt-audience",
        value_name: Some("AUDIENCE"),
        default: "",
        help: "Value that a token's aud claim must contain [default: none]",
    },
    Key {
        name: "jwt_keys",
        flag: "jwt-keys",
        value_name: Some("FILE|URL"),
        default: "",
        help: "File or URL with the issuer's JSON Web Key Set [default: none]",
    },
    Key {
        name: "jwt_user_claim",
        flag: "jwt-user-claim",
        value_name: Some("CLAIM"),
        default: "sub",
        help: "Claim that holds the user name",
    },
    Key {
        name: "log",
        flag: "log",
        value_name: Some("FILTER"),
        default: "info",
        help: "Log level (error, warn, info, debug, trace) or a filter such as warn,alluvium=debug",
    },
    Key {
        name: "log_format",
        flag: "log-format",
        value_name: Some("text|json"),
        default: "text",
        help: "Format of log lines",
    },
    Key {
        name: "tracing_otlp_endpoint",
        flag: "tracing-otlp-endpoint",
        value_name: Some("URL"),
        default: "",
        help: "OpenTelemetry collector that receives traces over gRPC, such as \
               http://127.0.0.1:4317 [default: none, tracing is off]",
    },
    Key {
        name: "tracing_sampling_ratio",
        flag: "tracing-sampling-ratio",
        value_name: Some("RATIO"),
        default: "1",
        help: "Fraction of the traces starting at this node that is exported, such as 0.01",
    },
    Key {
        name: "tracing_service_name",
        flag: "tracing-service-name",
        value_name: Some("NAME"),
        default: "alluvium",
        help: "Service name of exported traces",
    },
    Key {
        name: "memory_bytes",
        flag: "memory-bytes",
        value_name: Some("SIZE"),
        default: "",
        help: "Memory budget for queries, views, caches and unsealed events, such as 512MB \
               [default: half of the machine's memory]",
    },
    Key {
        name: "scrub_bytes",
        flag: "scrub-bytes",
        value_name: Some("SIZE"),
        default: "16MB",
        help: "Bytes per second at which stored data is read to find damage; 0 turns that off",
    },
    Key {
        name: "undrop_window",
        flag: "undrop-window",
        value_name: Some("DURATION"),
        default: "24h",
        help: "Time for which UNDROP STREAM can bring a dropped stream back; 0s deletes at once",
    },
    Key {
        name: "import_dir",
        flag: "import-dir",
        value_name: Some("DIR"),
        default: "",
        help: "Directory below which SQL may read and write files; without it, there is none",
    },
    Key {
        name: "connect_allow",
        flag: "connect-allow",
        value_name: Some("HOSTS"),
        default: "",
        help: "Hosts, *.domains and networks to which SQL may connect, separated by commas",
    },
    Key {
        name: "secret_key_file",
        flag: "secret-key-file",
        value_name: Some("FILE"),
        default: "",
        help: "File with the key that encrypts the values of CREATE SECRET; the same on all nodes",
    },
    Key {
        name: "tier_url",
        flag: "tier-url",
        value_name: Some("URL"),
        default: "",
        help: "Store for sealed segments: s3://, az:// or file://; the same on all nodes",
    },
    Key {
        name: "segment_bytes",
        flag: "segment-bytes",
        value_name: Some("SIZE"),
        default: "12MB",
        help: "Seal a partition's tail into a segment when it uses this much memory",
    },
    Key {
        name: "segment_age",
        flag: "segment-age",
        value_name: Some("DURATION"),
        default: "5m",
        help: "Seal a partition's tail when its oldest event has waited this long: 500ms, 30s, \
               5m, 1h",
    },
    Key {
        name: "query_timeout",
        flag: "query-timeout",
        value_name: Some("DURATION"),
        default: "60s",
        help: "Time limit of a statement; a client can request a shorter one",
    },
    Key {
        name: "transaction_timeout",
        flag: "transaction-timeout",
        value_name: Some("DURATION"),
        default: "1h",
        help: "Time limit of a transaction, from its first lock or write",
    },
    Key {
        name: "query_memory_bytes",
        flag: "query-memory-bytes",
        value_name: Some("SIZE"),
        default: "",
        help: "Memory limit of one statement [default: three eighths of memory_bytes]",
    },
    Key {
        name: "spill_bytes",
        flag: "spill-bytes",
        value_name: Some("SIZE"),
        default: "10GB",
        help: "Disk space for all statements that spill",
    },
    Key {
        name: "result_rows",
        flag: "result-rows",
        value_name: Some("COUNT"),
        default: "100000000",
        help: "Maximum number of rows in a result",
    },
    Key {
        name: "result_bytes",
        flag: "result-bytes",
        value_name: Some("SIZE"),
        default: "16GB",
        help: "Maximum size of a result, as Arrow",
    },
    Key {
        name: "message_bytes",
        flag: "message-bytes",
        value_name: Some("SIZE"),
        default: "4MB",
        help: "Maximum size of a client message over gRPC or Arrow Flight",
    },
    Key {
        name: "call_timeout",
        flag: "call-timeout",
        value_name: Some("DURATION"),
        default: "60s",
        help: "Time limit until a gRPC call starts to respond",
    },
    Key {
        name: "connection_calls",
        flag: "connection-calls",
        value_name: Some("COUNT"),
        default: "128",
        help: "Maximum number of open calls on one gRPC connection",
    },
    Key {
        name: "subscription_history",
        flag: "subscription-history",
        value_name: Some("DURATION"),
        default: "1h",
        help: "Time within which subscribers of a view without the option history can resume",
    },
    Key {
        name: "connection_age",
        flag: "connection-age",
        value_name: Some("DURATION"),
        default: "1h",
        help: "Age at which a gRPC connection stops accepting calls, so that the client opens \
               another",
    },
    Key {
        name: "inject_view_panic",
        flag: "inject-view-panic",
        value_name: Some("VIEW"),
        default: "",
        help: "For tests and drills: make this view panic at offset 1000 until it is resumed",
    },
];

/// A second name for a key, accepted in a file, as a variable and as a flag.
#[derive(Clone, Copy, Debug)]
pub struct Alias {
    /// The name in a file.
    pub name: &'static str,
    /// The flag without its leading dashes.
    pub flag: &'static str,
    /// The standard name of the key.
    pub key: &'static str,
}

/// All aliases. A key has at most one.
pub const ALIASES: &[Alias] = &[
    Alias { name: "answer_rows", flag: "answer-rows", key: "result_rows" },
    Alias { name: "answer_bytes", flag: "answer-bytes", key: "result_bytes" },
];

/// Returns the names of all keys and aliases.
pub fn names() -> impl Iterator<Item = &'static str> {
    KEYS.iter().map(|key| key.name).chain(ALIASES.iter().map(|alias| alias.name))
}

/// Returns the alias of a key, or the key of an alias.
pub(super) fn synonym(name: &str) -> Option<&'static str> {
    let mut pairs =
        ALIASES.iter().flat_map(|alias| [(alias.name, alias.key), (alias.key, alias.name)]);
    pairs.find_map(|(one, other)| (one == name).then_some(other))
}

/// Returns the key with this standard name.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// Returns the key or alias that is most similar to `word`, if any is similar enough.
pub fn nearest(word: &str) -> Option<&'static str> {
    let word = word.to_lowercase().replace('-', "_");
    closest(&word, names())
}

/// Returns the candidate that is most similar to `word`, if any is similar enough.
pub fn closest<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut best: Option<(f64, &str)> = None;
    for candidate in candidates {
        let similarity = similarity(word, candidate);
        if best.is_none_or(|(most, _)| most < similarity) {
            best = Some((similarity, candidate));
        }
    }
    // Lower scores give useless suggestions: "port" and "locality" score 0.5.
    best.filter(|&(similarity, _)| 0.6 <= similarity).map(|(_, candidate)| candidate)
}

/// Returns a similarity from 0 to 1 (equal), based on edit distance. One part of a compound name
/// (`dir` for `data_dir`) counts as similar, because users often remember only that part.
fn similarity(word: &str, candidate: &str) -> f64 {
    let spelling = strsim::normalized_damerau_levenshtein(word, candidate);
    let part = 3 <= word.len() && candidate.split('_').any(|half| half == word);
    if part { spelling.max(0.7) } else { spelling }
}
