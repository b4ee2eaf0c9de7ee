//! The audit log.
//!
//! Events are logged under the target `audit`. If authentication is required, they are also
//! appended to the stream [`AUDIT`]. They cover statements that change the catalog, roles or
//! grants, denied requests, failed logins and changes to a node's state. A statement is identified
//! by its kind and a hash of its redacted text; the text itself is never recorded. Strings that a
//! client controls are logged as escaped values, never with `%`.
//!
//! Recording never blocks. `refusals` rate-limits denials, and `stream` appends events in the
//! background. An event that does not fit into the queue is counted and appears only in the log.
//!
//! [`AUDIT`]: alluvium_core::meta::access::AUDIT

mod refusals;
mod stream;

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_base::metrics::Metrics;
use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::ADMIN;
use alluvium_core::meta::access::caller::Caller;
use alluvium_formats::sql::redact::{kind, redacted};
use alluvium_query::{CommandTag, ErrorKind, SqlError};
use serde_json::json;

use self::refusals::{Refusals, Source};
use self::stream::Queue;
use super::{AuthError, Origin};
use crate::client::{ClientContext, Protocol};

pub use self::stream::{Recorder, definition};

/// The maximum recorded length of a reason, which may quote names as long as a whole statement.
const REASON_CHARACTERS_MAX: usize = 500;

/// Records the audit events of one node.
#[derive(Debug)]
pub struct Audit {
    node: NodeId,
    /// The queue of the audit stream. `None` if authentication is not required.
    queue: Option<Queue>,
    refusals: Refusals,
}

/// An allowed or denied action.
#[derive(Debug, Default)]
struct Event<'a> {
    who: Option<&'a str>,
    client: Option<String>,
    door: Option<&'static str>,
    action: &'a str,
    object: Option<&'a str>,
    statement: Option<String>,
    /// The reason for the denial. `None` if the action was allowed.
    reason: Option<String>,
}

impl Audit {
    /// Creates an audit log that writes only to the node's log.
    pub fn logged(node: NodeId) -> Audit {
        Audit { node, queue: None, refusals: Refusals::default() }
    }

    /// Creates an audit log that also writes to the audit stream, and the recorder that does so.
    pub fn kept(node: NodeId, metrics: Arc<Metrics>) -> (Audit, Recorder) {
        let (queue, recorder) = stream::new(metrics);
        (Audit { node, queue: Some(queue), refusals: Refusals::default() }, recorder)
    }

    /// Waits until all earlier events have been appended to the stream or are lost.
    pub async fn settle(&self) {
        if let Some(queue) = &self.queue {
            queue.settle().await;
        }
    }

    /// Records an executed or denied statement. Reads and appends are recorded only if denied.
    pub fn statement(
        &self,
        by: &ClientContext,
        door: Protocol,
        sql: &str,
        ended: Result<CommandTag, &SqlError>,
    ) {
        let (action, reason) = match ended {
            Ok(tag) if is_change(tag) => (action_of(tag), None),
            Err(error) if error.kind() == ErrorKind::Denied => (kind(sql), Some(error.to_string())),
            Ok(_) | Err(_) => return,
        };
        let (door, statement) = (Some(door.name()), Some(hash(sql)));
        self.note(by, Event { door, action: &action, statement, reason, ..Event::default() });
    }

    /// Records a call that was denied to an authenticated user.
    pub fn call_refused(&self, caller: &Caller, origin: &Origin, call: &str, reason: String) {
        let by = ClientContext::new(caller.clone(), origin.remote);
        self.note(&by, Event { action: call, reason: Some(reason), ..Event::default() });
    }

    /// Records denied access to a stream or view outside SQL.
    pub fn table_refused(&self, by: &ClientContext, action: &str, table: &str, reason: String) {
        let table = plain(table);
        let (object, reason) = (Some(table.as_str()), Some(reason));
        self.note(by, Event { action, object, reason, ..Event::default() });
    }

    /// Records a failed login.
    pub fn login_refused(&self, user: &str, origin: &Origin, error: &AuthError) {
        // The name is untrusted input. It may be a mistyped password or contain any character.
        let user = plain(user);
        let source = (origin.remote.map(|remote| remote.ip()), String::new());
        let event = Event {
            who: Some(user.as_str()).filter(|user| !user.is_empty()),
            client: origin.remote.map(|remote| remote.to_string()),
            action: "LOGIN",
            reason: Some(error.to_string()),
            ..Event::default()
        };
        self.write(source, event);
    }

    /// Records a request to change the state of a cluster member.
    pub fn member_changed(&self, by: &ClientContext, node: NodeId, state: &str) {
        let (action, node) = (format!("NODE {}", state.to_uppercase()), node.to_string());
        self.note(by, Event { action: &action, object: Some(&node), ..Event::default() });
    }

    /// Records the start of a backup.
    pub fn backed_up(&self, by: &ClientContext) {
        self.note(by, Event { action: "BACKUP", ..Event::default() });
    }

    /// Records the creation of the first admin.
    pub fn first_admin(&self) {
        let event = Event { action: "FIRST ADMIN", object: Some(ADMIN), ..Event::default() };
        self.write(Source::default(), event);
    }

    fn note(&self, by: &ClientContext, event: Event<'_>) {
        let who = by.user().to_string();
        let client = by.client.map(|client| client.to_string());
        let source = (by.client.map(|client| client.ip()), who.clone());
        self.write(source, Event { who: Some(&who), client, ..event });
    }

    fn write(&self, source: Source, event: Event<'_>) {
        let Event { who, client, door, action, object, statement, reason } = event;
        let reason = match reason {
            None => None,
            Some(reason) => {
                let reason = reason.chars().take(REASON_CHARACTERS_MAX).collect();
                let recorded = self.refusals.record(source, reason);
                if recorded.is_none() {
                    return self.queue.iter().for_each(Queue::lost);
                }
                recorded
            }
        };
        match &reason {
            None => tracing::info!(
                target: "audit", who, client, door, action, object, statement, "audit: allowed"
            ),
            Some(reason) => tracing::warn!(
                target: "audit", who, client, door, action, object, statement, reason,
                "audit: refused"
            ),
        }
        if let Some(queue) = &self.queue {
            let event = json!({
                "happened_at": clock::now().0,
                "node": self.node.0,
                "who": who,
                "client": client,
                "door": door,
                "action": action,
                "object": object,
                "statement": statement,
                "allowed": reason.is_none(),
                "reason": reason,
            });
            queue.push(event.to_string(), reason.is_none());
        }
    }
}

/// Returns true if a statement is recorded when it succeeds. Every tag is listed, so that a new one
/// needs a decision.
fn is_change(tag: CommandTag) -> bool {
    match tag {
        CommandTag::Create(_)
        | CommandTag::CreateAs(_)
        | CommandTag::Alter(_)
        | CommandTag::Drop(_)
        | CommandTag::UndropStream
        | CommandTag::ImportForeignSchema
        | CommandTag::Pause(_)
        | CommandTag::Resume(_)
        | CommandTag::Grant
        | CommandTag::Comment
        | CommandTag::Revoke
        | CommandTag::RebuildView
        | CommandTag::CancelView
        | CommandTag::AuditView
        | CommandTag::AuditSource
        | CommandTag::KillTransaction
        | CommandTag::KillQuery => true,
        // These change rows or a consumer's position, or nothing.
        CommandTag::Insert(_)
        | CommandTag::Update(_)
        | CommandTag::Delete(_)
        | CommandTag::Truncate
        | CommandTag::Merge(_)
        | CommandTag::AdvanceConsumer
        | CommandTag::Select
        | CommandTag::Copy(_)
        | CommandTag::Subscribe
        | CommandTag::Show(_)
        | CommandTag::ShowCreate
        | CommandTag::Describe
        | CommandTag::Explain
        | CommandTag::ExplainView
        | CommandTag::WaitForSource
        | CommandTag::RefreshMaterializedView => false,
    }
}

/// Returns the action under which a completed statement is recorded.
fn action_of(tag: CommandTag) -> String {
    match tag {
        // Clients see this tag as `SELECT` with a row count.
        CommandTag::CreateAs(_) => "CREATE STREAM".into(),
        _ => tag.to_string(),
    }
}

/// Reduces an untrusted name to at most 63 printable ASCII characters.
fn plain(name: &str) -> String {
    name.chars().filter(char::is_ascii_graphic).take(63).collect()
}

/// Returns a short hash that identifies a statement without revealing its text.
fn hash(sql: &str) -> String {
    let sum = alluvium_base::crypto::sha256(redacted(sql).as_bytes());
    sum[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_distinguished_from_queries() {
        for tag in [
            CommandTag::Create("STREAM"),
            CommandTag::Grant,
            CommandTag::Drop("USER"),
            CommandTag::CreateAs(3),
            CommandTag::UndropStream,
            CommandTag::Pause("SOURCE"),
            CommandTag::ImportForeignSchema,
            CommandTag::Create("MATERIALIZED VIEW"),
        ] {
            assert!(is_change(tag), "{tag}");
        }
        for tag in [
            CommandTag::Select,
            CommandTag::Insert(3),
            CommandTag::Show("STREAMS"),
            CommandTag::Explain,
            CommandTag::Describe,
        ] {
            assert!(!is_change(tag), "{tag}");
        }
    }

    #[test]
    fn a_hash_does_not_depend_on_the_password() {
        let one = hash("CREATE USER a PASSWORD 'x'");
        assert_eq!(one, hash("CREATE USER a PASSWORD 'y'"));
        assert_ne!(one, hash("CREATE USER b PASSWORD 'x'"));
    }
}
