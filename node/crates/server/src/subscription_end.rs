//! Ends the messages of a subscription from outside, with a reason if there is one.

use futures::{Stream, StreamExt, stream};

/// Returns `messages` until `end` completes, and then the message that `end` returns, if any.
pub fn until<T>(
    messages: impl Stream<Item = T>,
    end: impl Future<Output = Option<T>>,
) -> impl Stream<Item = T> {
    let mut messages = Box::pin(messages).take_until(Box::pin(end));
    stream::poll_fn(move |context| {
        let polled = messages.poll_next_unpin(context);
        polled.map(|message| message.or_else(|| messages.take_result().flatten()))
    })
}
