//! The actor runtime, built on actix: `Env`, mailboxes, ask, supervision, registry and inspection.
//!
//! Each actor is one file named `*_actor.rs` and contains no decision logic: it receives messages, calls its pure core
//! and sends the results. README.md has a complete example; `prelude` exports everything that such a file needs.

mod actor_ref;
mod cell;
mod clock;
pub mod damage;
mod disk;
pub mod env;
mod health;
pub mod http;
mod inspect;
mod local_task_set;
mod mailbox;
mod message;
mod message_history;
pub mod quarantine;
mod recorder;
mod remote;
mod repack;
pub mod report;
pub mod retry;
mod supervise;
mod system;
pub mod task;
mod ttl_cache;
pub mod watch;
pub mod window;
pub mod work;
mod yielding;

pub use actix::fut::ActorFuture;
pub use actor_ref::{ActorRef, Recipient, RequestSender, TELL_WAIT_MAX, UndeliveredMessage};
pub use cell::Inspect;
pub use kactor_protocol::ErrorChain;
pub use kactor_protocol::health::{FailingActor, Failure};
pub use local_task_set::LocalTaskSet;
pub use message::{
    ActorMessage, Ask, MessageCodec, MessageOrigin, ReplySender, Tell, TraceContext, annotate,
    current_trace, with_trace,
};
pub use recorder::{
    DEAD_LETTERS_MAX, StepFacts, TRACE_EVENTS_MAX, TRACE_EVENTS_PER_KEY_MAX, TraceEvent,
    TraceEventLog,
};
pub use remote::Transport;
pub use supervise::{ChildSpec, ExhaustionPolicy, StepPanic, StopOrder, SupervisionPolicy};
pub use system::{
    ActorDown, ActorStartError, ActorSystem, DownReason, LocalDelivery, PeerDown, TooManyWatches,
    traced,
};
pub use ttl_cache::TtlCache;
pub use yielding::yield_now;

/// Common imports for `*_actor.rs` files.
pub mod prelude {
    pub use actix::fut::ActorFutureExt;
    pub use actix::{
        Actor, ActorContext, AsyncContext, Context, Handler, Running, SpawnHandle, WrapFuture,
    };
    pub use kactor_protocol::frame::Rejection;
    pub use kactor_protocol::message::OverloadPolicy;

    pub use crate::{
        ActorMessage, ActorRef, ActorSystem, Ask, ChildSpec, Inspect, Recipient, ReplySender,
        RequestSender, StopOrder, SupervisionPolicy, Tell, TraceContext, annotate,
    };
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeExamples;
