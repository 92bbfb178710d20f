//! `Batch`, a message with many items, and the flow control that all of this module's messages share.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::fmt;
use std::task::{Context, Poll, Waker};

use kactor_protocol::TraceId;
use kactor_protocol::frame::Rejection;
use kactor_runtime::{ActorMessage, Recipient, annotate, with_trace};
use tokio::sync::oneshot;

/// Items that are sent together are split by trace into at most this many messages. The last message holds all
/// remaining items, and is recorded under the trace of its first item.
const MESSAGES_PER_SEND_MAX: usize = 8;

/// An item and the trace that it belongs to.
#[derive(Debug)]
pub struct Traced<T> {
    pub trace: TraceId,
    pub item: T,
}

/// An item of a `Batch`: a cache change, an API request, or the outcome of a request.
pub trait BatchItem: Send + 'static {
    /// The name of a message with such items, as shown by `kactor tap` (which prints actor messages).
    const MESSAGE_NAME: &'static str;

    /// Describes the item for `kactor tap`. Must not contain object bodies.
    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result;
}

/// The acknowledgment of a message. It is dropped with the message, which signals to the sender that the message was
/// handled.
pub(super) type AckOnDrop = oneshot::Sender<Infallible>;

/// A message with one or more items, in order.
pub struct Batch<T> {
    items: Vec<Traced<T>>,
    /// Only the last of the messages that are sent together is acknowledged.
    ack: Option<AckOnDrop>,
}

impl<T: BatchItem> ActorMessage for Batch<T> {
    type Reply = ();
    const NAME: &'static str = T::MESSAGE_NAME;
}

impl<T: BatchItem> Batch<T> {
    /// Whether this is the last of the messages that were sent together. Work that covers all items, such as a
    /// scheduling step, should wait for the last message.
    pub fn is_last(&self) -> bool {
        self.ack.is_some()
    }

    /// Returns the items, and adds a summary of them as an annotation to the message that is being handled.
    pub fn into_items(self) -> Vec<Traced<T>> {
        annotate(&self);
        self.items
    }
}

impl<T: BatchItem> fmt::Display for Batch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, rest)) = self.items.split_first() else { return Ok(()) };
        first.item.describe(f)?;
        if rest.is_empty() { Ok(()) } else { write!(f, ", and {} more", rest.len()) }
    }
}

/// Splits the items wherever the trace changes, without reordering them.
fn split_by_trace<T>(items: Vec<Traced<T>>) -> Vec<Vec<Traced<T>>> {
    let mut runs: Vec<Vec<Traced<T>>> = Vec::new();
    for item in items {
        let is_full = runs.len() == MESSAGES_PER_SEND_MAX;
        match runs.last_mut() {
            Some(run) if is_full || run[0].trace == item.trace => run.push(item),
            _ => runs.push(vec![item]),
        }
    }
    runs
}

/// Sends the items and waits until they are handled. Returns `None` if the recipient has stopped.
pub async fn send_items<T: BatchItem>(
    recipient: &Recipient<Batch<T>>,
    items: Vec<Traced<T>>,
) -> Option<()> {
    let mut runs = split_by_trace(items);
    let Some(last) = runs.pop() else { return Some(()) };
    for items in runs {
        tell(recipient, items[0].trace, Batch { items, ack: None }).await?;
    }
    send(recipient, last[0].trace, |ack| Batch { items: last, ack: Some(ack) }).await
}

/// Sends one message and waits until it is handled. Returns `None` if the recipient has stopped.
///
/// This does not use `ask` (request and reply), because a request that is still queued at its deadline is dropped.
pub(super) async fn send<M: ActorMessage>(
    recipient: &Recipient<M>,
    trace: TraceId,
    message: impl FnOnce(AckOnDrop) -> M,
) -> Option<()> {
    let (ack, handled) = oneshot::channel();
    tell(recipient, trace, message(ack)).await?;
    let _ = handled.await; // Completes when `ack` is dropped.
    Some(())
}

async fn tell<M: ActorMessage>(recipient: &Recipient<M>, trace: TraceId, message: M) -> Option<()> {
    match with_trace(trace, || recipient.tell(message)).await {
        Ok(()) => Some(()),
        Err(Rejection::Stopped) => None,
        // Flow control keeps the mailbox from filling up, so this should not happen. If it does, the panic causes a
        // restart and a resync, and no change is lost.
        Err(rejection) => panic!("failed to deliver {}: {rejection}", M::NAME),
    }
}

/// A queue from an actor's handlers to one of its own futures. It is bounded by the limits on requests in flight.
pub(super) struct LocalQueue<T> {
    items: RefCell<Vec<T>>,
    waker: Cell<Option<Waker>>,
}

impl<T> Default for LocalQueue<T> {
    fn default() -> Self {
        Self { items: RefCell::new(Vec::new()), waker: Cell::new(None) }
    }
}

impl<T> LocalQueue<T> {
    pub(super) fn push(&self, item: T) {
        self.items.borrow_mut().push(item);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Takes all items, and wakes the task at the next `push`.
    pub(super) fn take(&self, context: &Context<'_>) -> Vec<T> {
        self.waker.set(Some(context.waker().clone()));
        self.items.take()
    }

    /// Waits for at least one item, and takes all.
    pub(super) async fn next(&self) -> Vec<T> {
        std::future::poll_fn(|context| {
            let items = self.take(context);
            if items.is_empty() { Poll::Pending } else { Poll::Ready(items) }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the positions of the items in each message.
    fn split(traces: impl IntoIterator<Item = u64>) -> Vec<Vec<usize>> {
        let items = traces.into_iter().enumerate();
        let items = items.map(|(item, trace)| Traced { trace: TraceId(trace), item }).collect();
        let runs = split_by_trace(items).into_iter();
        runs.map(|run| run.into_iter().map(|it| it.item).collect()).collect()
    }

    #[test]
    fn splits_where_the_trace_changes() {
        assert_eq!(split([7, 7, 8, 7]), [vec![0, 1], vec![2], vec![3]]);
        assert!(split([]).is_empty());
    }

    #[test]
    fn many_traces_share_the_last_message_in_order() {
        let messages = split(1..=1000);
        assert_eq!(messages.len(), MESSAGES_PER_SEND_MAX);
        assert_eq!(messages.concat(), (0..1000).collect::<Vec<usize>>());
    }
}
