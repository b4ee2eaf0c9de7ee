//! The subscription through which a sink gets the changes of its view or table.

use tokio::sync::mpsc;

use crate::change_log::{Steps, subscribe_in_steps};
use crate::connector::task::{Result, Task, TaskError};
use crate::view::{Begin, Subscribe, SubscriptionMessage, ViewAccessError};

pub(super) type Messages =
    mpsc::Receiver<std::result::Result<SubscriptionMessage, ViewAccessError>>;

/// Returns true if a subscription has failed because it must begin with a snapshot.
pub(super) fn cannot_resume(error: &TaskError) -> bool {
    use ViewAccessError::{Forgotten, Replaced};
    matches!(error, TaskError::View(Forgotten { .. } | Replaced { .. }))
}

/// Subscribes, and runs `follow` on the messages until it returns.
pub(super) async fn with_changes<F: Future<Output = Result<()>>>(
    task: &Task,
    from: Begin,
    steps: Steps,
    follow: impl FnOnce(Messages) -> F,
) -> Result<()> {
    let request = Subscribe { view: task.link.local.clone(), condition: String::new(), from };
    let (sender, messages) = mpsc::channel(4);
    let subscription = async {
        subscribe_in_steps(&task.node, steps, &request, &[], None, sender).await;
        // Its last message says why it has ended.
        std::future::pending().await
    };
    tokio::select! {
        ended = subscription => ended,
        ended = Box::pin(follow(messages)) => ended,
    }
}
