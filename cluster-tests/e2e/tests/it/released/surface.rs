//! Lists the public interface of the binary under test, in the notation of `surface.json`.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use serde_json::Value;
use tokio::process::Command;
use tonic::Request;
use tonic::transport::Channel;

use super::session::{Session, WAIT_MAX, alluvium, credentials};
use super::{array, kafka, string};
use crate::protobuf::{Fields, Verbatim, field};

type Names = BTreeSet<String>;

/// Routes that are probed directly, because the OpenAPI document need not list them.
const PROBED_ROUTES: [&str; 8] = [
    "/",
    "/alerts",
    "/console",
    "/livez",
    "/metrics",
    "/readyz",
    "/restart-risk",
    "/v1/openapi.json",
];

const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";

/// Field numbers of the requests in `ServerReflectionRequest`.
const FILE_BY_FILENAME: usize = 3;
const FILE_CONTAINING_SYMBOL: usize = 4;
const LIST_SERVICES: usize = 7;

/// The values of `FieldDescriptorProto.Type`, starting at 1.
const FIELD_TYPES: &str = "double float int64 uint64 int32 fixed64 fixed32 bool string group \
                           message bytes uint32 enum sfixed32 sfixed64 sint32 sint64";

/// Returns the current names of one kind. Kinds that cannot be enumerated are probed with the
/// `released` names.
pub async fn list(session: &Session, kind: &str, released: &[&str]) -> Result<Names> {
    match kind {
        "cli" => cli().await,
        "config_keys" => config_keys(released).await,
        "http" => http(session).await,
        "grpc" => grpc(session).await,
        "system_columns" => system_columns(session, released).await,
        "metrics" => metrics(session).await,
        "kafka" => kafka_requests(session).await,
        "python" => python().await,
        _ => bail!("unknown kind of name"),
    }
}

/// Lists the subcommands, flags and environment variables in all `--help` pages.
async fn cli() -> Result<Names> {
    let mut names = Names::new();
    let mut pending = vec!["alluvium".to_owned()];
    while let Some(command) = pending.pop() {
        let arguments: Vec<&str> = command.split(' ').skip(1).chain(["--help"]).collect();
        let help = alluvium(&arguments, &[]).await?;
        let mut section = "";
        for line in help.lines() {
            // Entries are indented by 2 to 6 columns, and their descriptions by more.
            let indent = line.len() - line.trim_start().len();
            let words = line.split([' ', ',', '=', '[', '.']).filter(|word| !word.is_empty());
            if indent == 0 && line.ends_with(':') {
                section = line;
            } else if section == "Commands:" && indent == 2 {
                let name = words.take(1).filter(|name| *name != "help");
                pending.extend(name.map(|name| format!("{command} {name}")));
            } else if (2..=6).contains(&indent) {
                let flags = words.take_while(|word| word.starts_with('-'));
                names.extend(flags.map(|flag| format!("{command} {flag}")));
            }
        }
        for rest in help.split("[alias").skip(1) {
            let words = rest.split(']').next().unwrap_or_default().split([' ', ',', '\n']);
            let flags = words.filter(|word| word.starts_with('-'));
            names.extend(flags.map(|flag| format!("{command} {flag}")));
        }
        for rest in help.split("[env:").skip(1) {
            let variable = rest.trim_start().split(['=', ']']).next().unwrap_or_default();
            names.insert(format!("{command} ${variable}"));
        }
        names.insert(command);
    }
    Ok(names)
}

/// Returns those of the `released` keys that a configuration file may contain.
async fn config_keys(released: &[&str]) -> Result<Names> {
    ensure!(!is_known_key("no_such_key").await?, "an unknown key is not reported as unknown");
    let mut names = Names::new();
    for key in released {
        if is_known_key(key).await? {
            names.insert((*key).to_owned());
        }
    }
    Ok(names)
}

/// Offers a key to `alluvium start`. No node starts, because `--memory-bytes` is invalid.
async fn is_known_key(key: &str) -> Result<bool> {
    let scratch = tempfile::tempdir()?;
    std::fs::write(scratch.path().join("key.toml"), format!("{key} = \"1\"\n"))?;
    let mut command = Command::new(binary()?);
    command.args(["start", "--config", "key.toml", "--data-dir", "data"]);
    command.args(["--memory-bytes", "nonsense"]);
    for flag in ["--listen", "--peer-listen", "--http-listen", "--pg-listen"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    command.current_dir(scratch.path()).env_remove("ALLUVIUM_BIN");
    let (_, output) = process_group::run(&mut command, WAIT_MAX).await?;
    Ok(!output.contains("unknown key"))
}

/// Lists the routes, parameters, media types and JSON fields of the HTTP API.
async fn http(session: &Session) -> Result<Names> {
    let document = session.get("/v1/openapi.json").await?.json()?;
    let mut names = Names::new();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            let route = format!("{} {path}", method.to_uppercase());
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let (location, name) = (string(&parameter["in"])?, string(&parameter["name"])?);
                names.insert(format!("{route} {location} {name}"));
            }
            let requests = entries(&operation["requestBody"]["content"]);
            names.extend(requests.map(|(media_type, _)| format!("{route} takes {media_type}")));
            let responses = entries(&operation["responses"]["200"]["content"]);
            names.extend(responses.map(|(media_type, _)| format!("{route} answers {media_type}")));
            names.insert(route);
        }
    }
    for (name, schema) in entries(&document["components"]["schemas"]) {
        add_properties(&mut names, name, schema);
    }
    for path in PROBED_ROUTES {
        if session.get(path).await?.status != 404 {
            names.insert(format!("GET {path}"));
        }
    }
    Ok(names)
}

fn add_properties(names: &mut Names, prefix: &str, schema: &Value) {
    for (key, property) in entries(&schema.get("items").unwrap_or(schema)["properties"]) {
        names.insert(format!("schema {prefix}.{key}"));
        add_properties(names, &format!("{prefix}.{key}"), property);
    }
}

/// Returns the entries of a JSON object, or none for any other value.
fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Lists the public gRPC methods, and the fields and enum values of Alluvium's own messages, using
/// server reflection. Field numbers here and below are those of `reflection.proto` and
/// `descriptor.proto`.
async fn grpc(session: &Session) -> Result<Names> {
    let address = format!("http://{}", session.node.addresses()?.client);
    let channel = Channel::from_shared(address)?.connect().await?;
    let services = reflect(&channel, LIST_SERVICES, "*").await?.message(6)?.messages(1)?;
    let services = services.iter().map(|service| service.string(1));
    let public = services.filter(|name| !name.contains(".peer."));
    let mut pending: Vec<_> = public.map(|name| (FILE_CONTAINING_SYMBOL, name)).collect();
    let (mut names, mut seen) = (Names::new(), Names::new());
    while let Some((request, name)) = pending.pop() {
        for file in reflect(&channel, request, &name).await?.message(4)?.messages(1)? {
            let (file_name, package) = (file.string(1), file.string(2));
            if !seen.insert(file_name) {
                continue;
            }
            for service in file.messages(6)? {
                add_methods(&mut names, &package, &service)?;
            }
            if package.starts_with("alluvium.") && !package.contains(".peer.") {
                add_types(&mut names, &package, &file.messages(4)?, &file.messages(5)?)?;
                let imports = file.strings(3).filter(|name| name.starts_with("alluvium/"));
                pending.extend(imports.map(|name| (FILE_BY_FILENAME, name)));
            }
        }
    }
    Ok(names)
}

/// Sends one reflection request and returns the response.
async fn reflect(channel: &Channel, request: usize, argument: &str) -> Result<Fields> {
    let mut request = Request::new(tokio_stream::iter([field(request, argument)]));
    request.metadata_mut().insert("authorization", credentials("admin")?.parse()?);
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await?;
    let mut responses = client.streaming(request, REFLECTION.parse()?, Verbatim).await?;
    let response = tokio::time::timeout(WAIT_MAX, responses.get_mut().message()).await??;
    Fields::decode(response.context("reflection sent no response")?)
}

fn add_methods(names: &mut Names, package: &str, service: &Fields) -> Result<()> {
    for method in service.messages(2)? {
        let side = |type_field, streaming_field| {
            let stream = if method.integer(streaming_field) == 0 { "" } else { "stream " };
            format!("{stream}{}", method.string(type_field).trim_start_matches('.'))
        };
        let (service, name) = (service.string(1), method.string(1));
        let (input, output) = (side(2, 5), side(3, 6));
        names.insert(format!("rpc {package}.{service}/{name}({input}) -> {output}"));
    }
    Ok(())
}

fn add_types(names: &mut Names, prefix: &str, messages: &[Fields], enums: &[Fields]) -> Result<()> {
    const LABEL_REPEATED: u64 = 3;
    for message in messages {
        let path = format!("{prefix}.{}", message.string(1));
        for field in message.messages(2)? {
            let (name, number, type_name) = (field.string(1), field.integer(3), field.string(6));
            let label = if field.integer(4) == LABEL_REPEATED { "repeated " } else { "" };
            let scalar = (1..).zip(FIELD_TYPES.split(' ')).find(|it| it.0 == field.integer(5));
            let kind = type_name.strip_prefix('.').or(scalar.map(|it| it.1));
            let kind = kind.with_context(|| format!("{path}.{name} has no type"))?;
            names.insert(format!("field {path}.{name} = {number}: {label}{kind}"));
        }
        add_types(names, &path, &message.messages(3)?, &message.messages(4)?)?;
    }
    for enumeration in enums {
        let path = format!("{prefix}.{}", enumeration.string(1));
        for value in enumeration.messages(2)? {
            names.insert(format!("value {path}.{} = {}", value.string(1), value.integer(2)));
        }
    }
    Ok(())
}

/// Lists the columns, with their types, of the system tables that the `released` names mention.
async fn system_columns(session: &Session, released: &[&str]) -> Result<Names> {
    let tables: BTreeSet<&str> = released.iter().filter_map(|it| it.split('.').nth(1)).collect();
    let mut names = Names::new();
    for table in tables {
        let sql = format!("SELECT * FROM system.{table} LIMIT 0");
        let result = session.observe(&sql, "admin").await?;
        for column in array(&result["columns"]).with_context(|| format!("{sql}: {result}"))? {
            let (name, kind) = (string(&column[0])?, string(&column[1])?);
            names.insert(format!("system.{table}.{name}: {kind}"));
        }
    }
    Ok(names)
}

/// Lists the metrics with their types.
async fn metrics(session: &Session) -> Result<Names> {
    let text = session.get("/metrics").await?.body;
    let declarations = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    Ok(declarations.map(|declaration| declaration.replacen(' ', ": ", 1)).collect())
}

/// Lists the versions of Kafka's requests.
async fn kafka_requests(session: &Session) -> Result<Names> {
    let supported = tokio::time::timeout(WAIT_MAX, kafka::supported(session)).await??;
    Ok(supported.iter().map(|(key, version)| format!("request {key} version {version}")).collect())
}

/// Lists the classes, attributes, methods and parameters of the Python package.
async fn python() -> Result<Names> {
    let mut command = Command::new("python3");
    command.arg(paths::package_dir().join("clients/python_surface.py"));
    command.arg(paths::repository_dir().join("proto/python/src/alluvium_client"));
    let (status, output) = process_group::run(&mut command, WAIT_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    Ok(output.lines().map(str::to_owned).collect())
}
