//! Authenticates gRPC calls and dispatches them to their services.
//!
//! Every call passes through here, and a call without an entry in [`rules::CALLS`] reaches no
//! service. The caller is authenticated once and attached to the request as a [`Caller`]. Services
//! check the privileges on the streams and views that a request names.
//!
//! Appends and lookups arrive by the tens of thousands per second, so their services are called
//! directly. All other calls go through the router, whose matching and cloning cost about as much
//! as reading one row.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use alluvium_base::config::Limits;
use alluvium_base::trace::{self, TRACEPARENT};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_net::channel;
use alluvium_proto::v1::ingest_server::IngestServer;
use alluvium_proto::v1::query_server::QueryServer;
use alluvium_service::auth::rules::{self, Rule};
use alluvium_service::auth::{Authenticator, Origin};
use alluvium_service::client::{SETTING_HEADER, header_settings};
use futures::TryFutureExt;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Code, Status};
use tracing::{Instrument, Span};

use super::idle;
use super::inbound::InboundBudget;
use crate::grpc::ingest::IngestService;
use crate::grpc::query::QueryService;
use crate::grpc::status;
use crate::notices::CallNotices;

/// The path of Flight's call for updates and bulk loads.
const DO_PUT: &str = "/arrow.flight.protocol.FlightService/DoPut";
const SUBSCRIBE: &str = "/alluvium.v1.Query/Subscribe";

/// The top-level service of the client port.
#[derive(Clone)]
pub(super) struct Dispatcher {
    guard: Arc<Authenticator>,
    limits: Limits,
    budget: InboundBudget,
    ingest: IngestServer<IngestService>,
    query: QueryServer<QueryService>,
    others: Routes,
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

impl Dispatcher {
    /// Creates a dispatcher for these services, whose calls share one inbound memory budget.
    pub fn new(
        guard: Arc<Authenticator>,
        limits: Limits,
        budget: InboundBudget,
        ingest: IngestServer<IngestService>,
        query: QueryServer<QueryService>,
        others: Routes,
    ) -> Dispatcher {
        Dispatcher { guard, limits, budget, ingest, query, others: others.prepare() }
    }

    fn enter(&mut self, rule: Rule, mut request: Request<Body>) -> ResponseFuture {
        let headers = request.headers().get_all(SETTING_HEADER);
        match header_settings(headers.iter().map(|header| header.as_bytes())) {
            Ok(Some(settings)) => drop(request.extensions_mut().insert(settings)),
            Ok(None) => {}
            Err(reason) => return refused(Status::invalid_argument(reason)),
        }
        if !self.guard.is_required() {
            mark_authenticated(&request);
            request.extensions_mut().insert(Caller::Unrestricted);
            return self.dispatch(request);
        }
        let mut dispatcher = self.clone();
        let info = CallInfo::of(&request);
        Box::pin(async move {
            match admit(&dispatcher.guard, rule, &info).await {
                Ok(caller) => {
                    if let Some(caller) = caller {
                        mark_authenticated(&request);
                        request.extensions_mut().insert(caller);
                    }
                    dispatcher.dispatch(request).await
                }
                Err(status) => refused(status).await,
            }
        })
    }

    fn dispatch(&mut self, request: Request<Body>) -> ResponseFuture {
        let span = traced(&request);
        let request = request.map(|body| self.budget.guard(body));
        let service = service_name(request.uri().path());
        let response: ResponseFuture = if service == IngestServer::<IngestService>::NAME {
            self.ingest.call(request)
        } else if service == QueryServer::<QueryService>::NAME {
            self.query.call(request)
        } else if request.uri().path() == DO_PUT {
            self.put(request)
        } else if service.starts_with("opentelemetry.") {
            Box::pin(self.others.call(request).map_ok(too_large_for_good))
        } else {
            Box::pin(self.others.call(request))
        };
        if span.is_disabled() { response } else { Box::pin(response.instrument(span)) }
    }

    /// Serves a `DoPut` call. Its result has only a row count, so notices go in a header.
    fn put(&mut self, mut request: Request<Body>) -> ResponseFuture {
        let notices = CallNotices::default();
        request.extensions_mut().insert(notices.clone());
        let response = self.others.call(request);
        Box::pin(async move {
            let mut response = response.await?;
            response.headers_mut().extend(notices.headers());
            Ok(response)
        })
    }
}

/// Returns the time limit for a call to begin its response.
fn timeout(limits: &Limits, path: &str, rule: Rule) -> Option<Duration> {
    match (path, rule) {
        // A bulk load responds only after its last batch.
        (DO_PUT, _) => None,
        // A subscription waits for its view, as a statement does.
        (_, Rule::Statement) | (SUBSCRIBE, _) => {
            Some(limits.call_timeout.max(limits.query_timeout))
        }
        _ => Some(limits.call_timeout),
    }
}

/// Returns a span for append and query calls. `AppendStream` is excluded because each of its
/// batches is traced as a separate call.
fn traced(request: &Request<Body>) -> Span {
    match request.uri().path() {
        path @ ("/alluvium.v1.Ingest/Append"
        | "/alluvium.v1.Query/Query"
        | "/arrow.flight.protocol.FlightService/DoGet"
        | DO_PUT) => trace::call(&path[1..], || request.headers().get(TRACEPARENT)?.to_str().ok()),
        _ => Span::none(),
    }
}

impl Service<Request<Body>> for Dispatcher {
    type Response = Response<Body>;
    type Error = !;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        // Neither the services nor the router ever report that they are not ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Some(rule) = rules::of_call(request.uri().path()) else {
            // The status that a service returns for an unknown method.
            return refused(Status::unimplemented("unknown method"));
        };
        let timeout = timeout(&self.limits, request.uri().path(), rule);
        let Some(timeout) = timeout else {
            return self.enter(rule, request.map(|body| idle::watch(body, idle::IDLE_MAX)));
        };
        let response = self.enter(rule, request);
        Box::pin(async move {
            tokio::time::timeout(timeout, response).await.unwrap_or_else(|_| {
                let reason = format!(
                    "the call took longer than {timeout:?}; it may or may not have taken effect"
                );
                Ok(Status::deadline_exceeded(reason).into_http())
            })
        })
    }
}

/// The parts of a request that authentication and auditing need.
struct CallInfo {
    path: String,
    authorization: Option<String>,
    origin: Origin,
}

impl CallInfo {
    fn of(request: &Request<Body>) -> CallInfo {
        let header = request.headers().get("authorization");
        let header = header.map(|value| value.to_str().unwrap_or_default().to_owned());
        CallInfo {
            path: request.uri().path().to_owned(),
            authorization: header,
            origin: origin(request),
        }
    }
}

/// Authenticates the caller and checks cluster privileges as `rule` requires. Returns `None` for an
/// open call.
async fn admit(
    guard: &Authenticator,
    rule: Rule,
    info: &CallInfo,
) -> Result<Option<Caller>, Status> {
    let privilege = match rule {
        Rule::Open => return Ok(None),
        Rule::User | Rule::Select | Rule::Insert | Rule::Statement => None,
        Rule::Operate => Some(Privilege::Operate),
        Rule::Admin => Some(Privilege::Admin),
    };
    let caller = guard.admit(info.authorization.as_deref(), &info.origin).await;
    let caller = caller.map_err(|error| status::auth_status(&error))?;
    if let Some(privilege) = privilege
        && let Err(error) = guard.rights(&caller).on_cluster(privilege)
    {
        guard.audit().call_refused(&caller, &info.origin, &info.path, error.to_string());
        return Err(status::refused_status(&error));
    }
    Ok(Some(caller))
}

/// Marks the request's connection as authenticated, which protects it from eviction.
fn mark_authenticated(request: &Request<Body>) {
    if let Some(connection) = channel::caller_of(request.extensions()) {
        connection.mark_authenticated();
    }
}

fn origin(request: &Request<Body>) -> Origin {
    let caller = channel::caller_of(request.extensions());
    caller.map(Origin::of).unwrap_or_default()
}

/// Reports an oversized OTLP message with the code that OTLP prescribes. Exporters would send it
/// again and again on `OutOfRange`, which is the code for the other services.
fn too_large_for_good(mut response: Response<Body>) -> Response<Body> {
    if let Some(code) = response.headers_mut().get_mut(Status::GRPC_STATUS)
        && Code::from_bytes(code.as_bytes()) == Code::OutOfRange
    {
        *code = (Code::ResourceExhausted as i32).into();
    }
    response
}

fn refused(status: Status) -> ResponseFuture {
    Box::pin(std::future::ready(Ok(status.into_http())))
}

/// Returns the service name in a path of the form `/package.Service/Method`.
fn service_name(path: &str) -> &str {
    path.strip_prefix('/').and_then(|path| path.split_once('/')).map_or("", |(service, _)| service)
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::{Index, NodeId};
    use alluvium_core::meta::access::{ADMIN, AccessCommand, Granted, OPERATOR, QuotaChanges};
    use alluvium_core::meta::{Meta, MetaCommand};
    use alluvium_core::replica::Machine;
    use alluvium_runtime::cluster::{Cluster, ClusterSnapshot};
    use alluvium_service::auth::audit::Audit;
    use arrow_flight::flight_service_server::FlightServiceServer;
    use prost::Message as _;
    use prost_types::FileDescriptorSet;
    use tonic::Code;

    use super::*;
    use crate::flight::FlightSql;

    /// Creates an authenticator with three users: one without privileges, an operator and an admin.
    fn guard() -> Authenticator {
        let create = |name: &str| {
            let (name, verifiers, quotas) = (name.to_owned(), None, QuotaChanges::new());
            AccessCommand::CreateRole { name, login: true, verifiers, if_not_exists: false, quotas }
        };
        let granted = Granted::Roles([OPERATOR.to_owned()].into());
        let (name, verifiers, quotas) = (ADMIN.to_owned(), None, QuotaChanges::new());
        let commands = [
            create("ann"),
            create("ben"),
            AccessCommand::Grant { granted, to: ["ben".to_owned()].into() },
            AccessCommand::AlterRole { name, login: Some(true), verifiers, quotas },
        ];
        let mut meta = Meta::default();
        for (index, command) in (1..).zip(commands) {
            let outcome = meta.apply(Index(index), &MetaCommand::Access(command).encode());
            assert!(outcome.is_ok(), "{outcome:?}");
        }
        let cluster = Cluster::new(NodeId(1), 1, String::new());
        cluster.publish(ClusterSnapshot {
            access: meta.access().clone(),
            ..ClusterSnapshot::default()
        });
        Authenticator::new(true, Arc::new(cluster), Audit::logged(NodeId(1)), None)
    }

    /// Covers the checks made before dispatch. Services check stream and view privileges.
    #[tokio::test]
    async fn calls_are_admitted_by_their_rules() {
        let (guard, callers) = (guard(), [None, Some("ann"), Some("ben"), Some(ADMIN)]);
        for (call, rule) in rules::CALLS {
            let first_allowed = match rule {
                Rule::Open => 0,
                Rule::User | Rule::Select | Rule::Insert | Rule::Statement => 1,
                Rule::Operate => 2,
                Rule::Admin => 3,
            };
            for (place, caller) in callers.into_iter().enumerate() {
                let certificate = caller.map(str::to_owned);
                let origin = Origin { certificate, ..Origin::default() };
                let info = CallInfo { path: (*call).to_owned(), authorization: None, origin };
                let refused = admit(&guard, *rule, &info).await.err();
                let expected = match caller {
                    _ if first_allowed <= place => None,
                    None => Some(Code::Unauthenticated),
                    Some(_) => Some(Code::PermissionDenied),
                };
                let refused = refused.map(|status| status.code());
                assert_eq!(refused, expected, "{call} as {caller:?}");
            }
        }
    }

    /// Lists the calls of all client services from their descriptors. Flight has no descriptor, so
    /// its calls are counted instead.
    #[test]
    fn every_call_has_a_rule() {
        let mut calls = Vec::new();
        for bytes in [alluvium_proto::DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET] {
            for file in FileDescriptorSet::decode(bytes).unwrap().file {
                for service in &file.service {
                    let methods = service.method.iter();
                    let named = |method: &prost_types::MethodDescriptorProto| {
                        format!("/{}.{}/{}", file.package(), service.name(), method.name())
                    };
                    calls.extend(methods.map(named));
                }
            }
        }
        calls.retain(|call| !call.starts_with("/alluvium.peer."));
        assert!(calls.iter().any(|call| call == "/alluvium.v1.Query/Query"), "{calls:?}");
        for call in &calls {
            assert!(rules::of_call(call).is_some(), "{call} has no rule");
        }
        let others = rules::CALLS.iter().filter(|(call, _)| !calls.iter().any(|one| one == call));
        let flight = format!("/{}/", FlightServiceServer::<FlightSql>::NAME);
        for (call, _) in others {
            let known = call.starts_with(&flight)
                || call.starts_with("/grpc.reflection.v1.ServerReflection/");
            assert!(known, "{call} has a rule but does not exist");
        }
        let flight = rules::CALLS.iter().filter(|(call, _)| call.starts_with(&flight));
        assert_eq!(flight.count(), 10, "the calls of Flight");
    }
}
