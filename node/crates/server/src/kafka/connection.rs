//! One client's connection: framing, login and dispatch.
//!
//! Requests are started in order and their responses are written in order. Only Produce is still
//! running when the next request starts. A request that cannot be decoded closes the connection,
//! as it does in Kafka.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use alluvium_net::connection::Conn;
use alluvium_net::connection::identity::ConnectionInfo;
use alluvium_net::connection::limits::CloseReason;
use alluvium_service::auth::Origin;
use alluvium_service::client::ClientContext;
use anyhow::{Context, Result, bail, ensure};
use bytes::{BufMut, Bytes};
use futures::FutureExt;
use futures::future::BoxFuture;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiVersionsResponse, RequestHeader, ResponseHeader, SaslAuthenticateResponse,
    SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Encodable, HeaderVersion, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::coordinator::Coordinator;
use super::fetch::{self, Cursors};
use super::login::Login;
use super::refusal::{Refusal, code, message};
use super::request::{self, Request, SUPPORTED};
use super::topics::Topics;
use super::{
    cluster, configs, delete_records, groups, offsets, partitions, produce, topic_ids,
    transactional_produce, transactions,
};

/// The largest request, before and after login.
const LOGIN_BYTES_MAX: usize = 16 << 10;
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// The time within which a client must log in, and the rest of a request must arrive.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The most Produce requests that wait behind the one whose response is next.
const WAITING_MAX: usize = 8;

/// The bytes of a response, which are none for `acks=0`. An error closes the connection.
type Reply = BoxFuture<'static, Result<Vec<u8>>>;

struct Connection {
    input: BufReader<ReadHalf<Conn>>,
    info: ConnectionInfo,
    replies: mpsc::Sender<Reply>,
    coordinator: Arc<Coordinator>,
    login: Login,
    /// True after version 0 of the handshake, whose tokens are not wrapped in requests.
    has_bare_tokens: bool,
    cursors: Cursors,
    failures: produce::Failures,
}

/// Serves a connection until either side closes it.
pub(super) async fn serve(conn: Conn, coordinator: Arc<Coordinator>) {
    let (info, guard) = (conn.caller().clone(), coordinator.brokers.node.guard.clone());
    let ((input, output), (replies, pending)) =
        (tokio::io::split(conn), mpsc::channel(WAITING_MAX));
    let (remote, login) = (info.remote, Login::new(guard, Origin::of(&info)));
    let connection = Connection {
        input: BufReader::new(input),
        info,
        replies,
        coordinator,
        login,
        has_bare_tokens: false,
        cursors: Cursors::default(),
        failures: produce::Failures::default(),
    };
    let reading = async {
        if let Err(error) = Box::pin(connection.read()).await {
            tracing::debug!(%remote, error = format!("{error:#}"), "closing a Kafka connection");
        }
        // The responses that are due are still written.
        std::future::pending().await
    };
    tokio::select! {
        () = reading => {}
        _ = write(output, pending) => {}
    }
}

async fn write(mut output: WriteHalf<Conn>, mut pending: mpsc::Receiver<Reply>) -> Result<()> {
    while let Some(reply) = pending.recv().await {
        output.write_all(&reply.await?).await?;
        output.flush().await?;
    }
    Ok(())
}

impl Connection {
    async fn read(mut self) -> Result<()> {
        let login = async {
            while self.login.caller.is_none() {
                self.next().await?;
            }
            anyhow::Ok(())
        };
        let logged_in = timeout(LOGIN_TIMEOUT, login).await;
        logged_in.inspect_err(|_| self.info.record_rejection(CloseReason::Slow))??;
        loop {
            self.next().await?;
        }
    }

    async fn next(&mut self) -> Result<()> {
        let length = self.input.read_u32().await? as usize;
        let limit = if self.login.caller.is_some() { REQUEST_BYTES_MAX } else { LOGIN_BYTES_MAX };
        ensure!(length <= limit, "a request has {length} bytes, more than {limit}");
        // The buffer grows with the bytes that arrive, not with the length that was claimed.
        let mut frame = Vec::with_capacity(length.min(1 << 16));
        let mut body = (&mut self.input).take(length as u64);
        let read = timeout(REQUEST_TIMEOUT, body.read_to_end(&mut frame)).await??;
        ensure!(read == length, "the request ends too early");
        if self.has_bare_tokens && self.login.expects_token() {
            let token = self.login.token(&frame).await?;
            return self.send([&(token.len() as u32).to_be_bytes(), &token[..]].concat()).await;
        }
        match request::decode(frame.into())? {
            (header, Some(request)) => self.log_in(&header, request).await,
            (header, None) => {
                let versions = versions().with_error_code(Code::UnsupportedVersion.code());
                self.send(encode(&header, &versions)?).await
            }
        }
    }

    /// Handles the requests that need no login, and passes the others on.
    async fn log_in(&mut self, header: &RequestHeader, request: Request) -> Result<()> {
        match request {
            Request::ApiVersions(it) => {
                let (name, version) = (&*it.client_software_name, &*it.client_software_version);
                tracing::debug!(remote = %self.info.remote, name, version, "a Kafka client connects");
                self.send(encode(header, &versions())?).await
            }
            Request::SaslHandshake(request) => {
                let (offered, is_offered) =
                    (self.login.mechanisms(), self.login.begin(&request.mechanism));
                self.has_bare_tokens = header.request_api_version == 0;
                let response = SaslHandshakeResponse::default()
                    .with_error_code(if is_offered {
                        0
                    } else {
                        Code::UnsupportedSaslMechanism.code()
                    })
                    .with_mechanisms(offered.iter().copied().map(StrBytes::from).collect());
                self.send(encode(header, &response)?).await
            }
            Request::SaslAuthenticate(request) => {
                let token = self.login.token(&request.auth_bytes).await;
                let token = token.map_err(|it| Refusal::new(Code::SaslAuthenticationFailed, it));
                let response = SaslAuthenticateResponse::default()
                    .with_error_code(code(&token))
                    .with_error_message(message(&token))
                    .with_auth_bytes(token.clone().unwrap_or_else(|_| Bytes::new()));
                self.send(encode(header, &response)?).await?;
                token.ok().map(drop).context("the login failed")
            }
            request => self.dispatch(header, request).await,
        }
    }

    async fn dispatch(&mut self, header: &RequestHeader, request: Request) -> Result<()> {
        let caller = self.login.caller.clone().context("the client has not logged in")?;
        self.info.mark_authenticated();
        let (coordinator, version) = (&self.coordinator, header.request_api_version);
        let by = ClientContext::new(caller, Some(self.info.remote));
        let topics = &Topics { brokers: Arc::clone(&coordinator.brokers), by };
        let context = (coordinator.as_ref(), topics);
        let response = match request {
            Request::Produce(it) if it.transactional_id.is_some() => {
                ensure!(it.acks != 0, "a transaction needs acknowledgements");
                reply(header, transactional_produce::produce(topics, it)).await
            }
            Request::Produce(request) => {
                let (header, is_silent) = (header.clone(), request.acks == 0);
                let response = produce::submit(topics, request, self.failures.clone()).await;
                let reply = response.map(move |response| match is_silent {
                    false => encode(&header, &response),
                    true if produce::has_failed(&response) => bail!("a silent Produce failed"),
                    true => Ok(Vec::new()),
                });
                return self.replies.send(reply.boxed()).await.ok().context("the client is gone");
            }
            Request::InitProducerId(it) if it.transactional_id.is_some() => {
                reply(header, transactions::initialize(topics, it)).await
            }
            Request::AddPartitionsToTxn(it) => {
                reply(header, transactions::add_partitions(topics, it)).await
            }
            Request::AddOffsetsToTxn(it) => {
                reply(header, transactions::add_group(topics, it)).await
            }
            Request::TxnOffsetCommit(it) => {
                reply(header, transactions::add_offsets(context, it)).await
            }
            Request::EndTxn(it) => reply(header, transactions::end(topics, it)).await,
            Request::InitProducerId(_) => encode(header, &produce::init_producer(topics)),
            Request::Metadata(it) => reply(header, topic_ids::metadata(topics, it, version)).await,
            Request::CreateTopics(it) => reply(header, topic_ids::create(topics, it)).await,
            Request::CreatePartitions(it) => reply(header, partitions::create(topics, it)).await,
            Request::DeleteTopics(it) => reply(header, topic_ids::delete(topics, it)).await,
            Request::DescribeConfigs(it) => reply(header, configs::describe(topics, it)).await,
            Request::IncrementalAlterConfigs(it) => reply(header, configs::alter(topics, it)).await,
            Request::AlterConfigs(it) => reply(header, configs::replace(topics, it)).await,
            Request::DeleteRecords(it) => reply(header, delete_records::delete(topics, it)).await,
            Request::DescribeCluster(it) => encode(header, &cluster::describe(topics, &it)),
            Request::DescribeLogDirs(it) => reply(header, cluster::log_dirs(topics, it)).await,
            Request::Fetch(it) => reply(header, self.cursors.fetch(topics, it, version)).await,
            Request::ListOffsets(it) => reply(header, fetch::list_offsets(topics, it)).await,
            Request::FindCoordinator(it) => reply(header, groups::find(context, it, version)).await,
            Request::JoinGroup(it) => reply(header, groups::join(context, header, it)).await,
            Request::SyncGroup(it) => reply(header, groups::sync(context, it)).await,
            Request::Heartbeat(it) => reply(header, groups::heartbeat(context, it)).await,
            Request::LeaveGroup(it) => reply(header, groups::leave(context, it)).await,
            Request::DescribeGroups(it) => reply(header, groups::describe(context, it)).await,
            Request::OffsetCommit(it) => reply(header, offsets::commit(context, it)).await,
            Request::OffsetFetch(it) => reply(header, offsets::fetch(context, it, version)).await,
            Request::OffsetDelete(it) => reply(header, offsets::delete(context, it)).await,
            Request::ListGroups(it) => reply(header, offsets::list_groups(context, it)).await,
            Request::DeleteGroups(it) => reply(header, offsets::delete_groups(context, it)).await,
            Request::ApiVersions(_) | Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
                unreachable!("these need no login")
            }
        };
        self.send(response?).await
    }

    /// Queues a response and waits for its turn, so that a client that does not read holds one.
    async fn send(&mut self, response: Vec<u8>) -> Result<()> {
        let (taken, is_taken) = tokio::sync::oneshot::channel::<()>();
        let reply = async move {
            drop(taken);
            Ok(response)
        };
        self.replies.send(reply.boxed()).await.ok().context("the client is gone")?;
        drop(is_taken.await);
        Ok(())
    }
}

fn versions() -> ApiVersionsResponse {
    let keys = SUPPORTED.iter().map(|(key, versions)| {
        let key = ApiVersion::default().with_api_key(*key as i16);
        key.with_min_version(*versions.start()).with_max_version(*versions.end())
    });
    ApiVersionsResponse::default().with_api_keys(keys.collect())
}

/// Awaits a response on the heap, which keeps the connection's own future small, and encodes it.
fn reply<'a, R: Encodable + HeaderVersion>(
    header: &'a RequestHeader,
    response: impl Future<Output = R> + Send + 'a,
) -> BoxFuture<'a, Result<Vec<u8>>> {
    response.map(|response| encode(header, &response)).boxed()
}

fn encode<R: Encodable + HeaderVersion>(request: &RequestHeader, response: &R) -> Result<Vec<u8>> {
    let (version, mut frame) = (request.request_api_version, vec![0; 4]);
    frame.reserve(response.compute_size(version)? + 8);
    let header = ResponseHeader::default().with_correlation_id(request.correlation_id);
    header.encode(&mut frame, R::header_version(version))?;
    response.encode(&mut frame, version)?;
    let length = u32::try_from(frame.len() - 4)?;
    (&mut frame[..]).put_u32(length);
    Ok(frame)
}
