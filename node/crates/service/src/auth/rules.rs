//! The authorization rule of each gRPC call and HTTP route.
//!
//! A request that these tables do not list is refused. Tests compare the tables with the service
//! descriptors, the HTTP router and `docs/SECURITY.md`.

/// The privilege that a call or route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// None, because the response contains no user data.
    Open,
    /// Any authenticated user.
    User,
    /// `SELECT` on the named stream or view.
    Select,
    /// `INSERT` on the destination stream.
    Insert,
    /// The privileges of the statement, which are checked during binding.
    Statement,
    /// `OPERATE` on the cluster.
    Operate,
    /// `ADMIN` on the cluster.
    Admin,
}

/// The path and rule of each gRPC call.
pub const CALLS: &[(&str, Rule)] = &[
    ("/alluvium.v1.Admin/BackUp", Rule::Admin),
    ("/alluvium.v1.Admin/ChangeNode", Rule::Operate),
    ("/alluvium.v1.Admin/ListNodes", Rule::Operate),
    ("/alluvium.v1.Admin/Status", Rule::Operate),
    ("/alluvium.v1.Ingest/Append", Rule::Insert),
    ("/alluvium.v1.Ingest/AppendStream", Rule::Insert),
    ("/alluvium.v1.Ingest/OpenProducer", Rule::Insert),
    ("/alluvium.v1.Query/Lookup", Rule::Select),
    ("/alluvium.v1.Query/Query", Rule::Statement),
    ("/alluvium.v1.Query/Subscribe", Rule::Select),
    ("/alluvium.v1.Transactions/Run", Rule::Statement),
    ("/arrow.flight.protocol.FlightService/DoAction", Rule::Statement),
    ("/arrow.flight.protocol.FlightService/DoExchange", Rule::Statement),
    ("/arrow.flight.protocol.FlightService/DoGet", Rule::Statement),
    ("/arrow.flight.protocol.FlightService/DoPut", Rule::Statement),
    ("/arrow.flight.protocol.FlightService/GetFlightInfo", Rule::Statement),
    ("/arrow.flight.protocol.FlightService/GetSchema", Rule::Statement),
    ("/arrow.flight.protocol.FlightService/Handshake", Rule::User),
    ("/arrow.flight.protocol.FlightService/ListActions", Rule::User),
    ("/arrow.flight.protocol.FlightService/ListFlights", Rule::User),
    ("/arrow.flight.protocol.FlightService/PollFlightInfo", Rule::Statement),
    ("/grpc.health.v1.Health/Check", Rule::Open),
    ("/grpc.health.v1.Health/Watch", Rule::Open),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Rule::User),
    ("/opentelemetry.proto.collector.logs.v1.LogsService/Export", Rule::Insert),
    ("/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", Rule::Insert),
    ("/opentelemetry.proto.collector.trace.v1.TraceService/Export", Rule::Insert),
];

/// The method, path template and rule of each HTTP route.
pub const ROUTES: &[(&str, &str, Rule)] = &[
    ("GET", "/livez", Rule::Open),
    ("GET", "/readyz", Rule::Open),
    ("GET", "/restart-risk", Rule::Open),
    ("GET", "/metrics", Rule::Open),
    ("GET", "/alerts", Rule::Open),
    ("GET", "/debug/actors", Rule::Operate),
    ("POST", "/v1/sql", Rule::Statement),
    ("POST", "/v1/transaction", Rule::Statement),
    ("POST", "/v1/streams/{name}/events", Rule::Insert),
    ("GET", "/v1/streams/{name}/events", Rule::Select),
    ("POST", "/v1/streams/{name}/load", Rule::Insert),
    ("POST", "/v1/infer", Rule::User),
    ("GET", "/v1/views/{name}/changes", Rule::Select),
    ("POST", "/v1/logs", Rule::Insert),
    ("POST", "/v1/metrics", Rule::Insert),
    ("POST", "/v1/traces", Rule::Insert),
    ("GET", "/v1/openapi.json", Rule::Open),
    ("GET", "/", Rule::Open),
    ("GET", "/console", Rule::Open),
    ("GET", "/console/", Rule::Open),
    ("GET", "/console/{file}", Rule::Open),
];

/// Returns the rule of a gRPC call.
pub fn of_call(path: &str) -> Option<Rule> {
    CALLS.iter().find(|(known, _)| *known == path).map(|(_, rule)| *rule)
}

/// Returns the rule of an HTTP request, given its method and raw path.
pub fn of_route(method: &str, path: &str) -> Option<Rule> {
    // `HEAD` requires the same privilege as `GET`.
    let method = if method == "HEAD" { "GET" } else { method };
    let found = ROUTES.iter().find(|(known, template, _)| *known == method && fits(template, path));
    found.map(|(_, _, rule)| *rule)
}

fn fits(template: &str, path: &str) -> bool {
    let (mut wanted, mut actual) = (template.split('/'), path.split('/'));
    loop {
        match (wanted.next(), actual.next()) {
            (None, None) => return true,
            (Some(wanted), Some(actual)) if wanted == actual => {}
            (Some(wanted), Some(actual)) if wanted.starts_with('{') && !actual.is_empty() => {}
            (Some(_), Some(_)) | (Some(_), None) | (None, Some(_)) => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_paths_have_no_rule() {
        assert_eq!(of_call("/alluvium.v1.Query/Query"), Some(Rule::Statement));
        for path in ["", "/", "/alluvium.v1.Query", "/alluvium.v1.Query/Query/", "//x/y"] {
            assert_eq!(of_call(path), None, "{path}");
        }
        assert_eq!(of_route("POST", "/v1/streams/x/events"), Some(Rule::Insert));
        assert_eq!(of_route("HEAD", "/livez"), Some(Rule::Open));
        assert_eq!(of_route("GET", "/console/"), Some(Rule::Open));
        assert_eq!(of_route("GET", "/console/app.css"), Some(Rule::Open));
        for path in ["/console/x/y", "//", "", "/v1/views//changes", "/consoles"] {
            assert_eq!(of_route("GET", path), None, "{path}");
        }
        for path in ["/v1/streams//events", "/v1/streams/x/y/events", "/livez/", "/v1/sql;/livez"] {
            assert_eq!(of_route("POST", path), None, "{path}");
        }
    }

    /// The table in `docs/SECURITY.md` matches the tables above.
    #[test]
    fn security_doc_lists_the_same_rules() {
        let document = include_str!("../../../../../docs/SECURITY.md");
        let actual: Vec<&str> = document
            .lines()
            .skip_while(|line| *line != "| call | needs |")
            .skip(2)
            .take_while(|line| line.starts_with('|'))
            .collect();
        let calls = CALLS.iter().map(|(call, rule)| format!("| `{call}` | {rule:?} |"));
        let routes =
            ROUTES.iter().map(|(method, path, rule)| format!("| `{method} {path}` | {rule:?} |"));
        let known: Vec<String> = calls.chain(routes).collect();
        assert_eq!(actual, known);
    }

    /// Collects the routes from the router's source code and from the OpenAPI document.
    #[test]
    fn every_route_has_a_rule() {
        let routers = [
            include_str!("../../../server/src/http/mod.rs"),
            include_str!("../../../server/src/http/console/mod.rs"),
        ];
        let mut count = 0;
        for part in routers.iter().flat_map(|router| router.split(".route(\"").skip(1)) {
            let path = part.split('"').next().unwrap();
            let rules = ROUTES.iter().filter(|(_, template, _)| *template == path);
            assert!(0 < rules.count(), "{path} has no rule");
            count += 1;
        }
        assert_eq!(count, ROUTES.len(), "a rule for a route that is not there");
        let described: serde_json::Value =
            serde_json::from_str(include_str!("../../../server/src/http/openapi.json")).unwrap();
        for (path, methods) in described["paths"].as_object().unwrap() {
            for method in methods.as_object().unwrap().keys() {
                let method = method.to_uppercase();
                let rule = ROUTES.iter().find(|rule| rule.0 == method && rule.1 == path);
                assert!(rule.is_some(), "{method} {path} has no rule");
            }
        }
    }
}
