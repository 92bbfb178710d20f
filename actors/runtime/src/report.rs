//! Lets a loop tell `kactor inspect` how its work goes. Texts and values must not contain object bodies or secrets.
//!
//! Each function applies to the actor that this thread is polling, and records nothing elsewhere. None of them waits,
//! sends a message or locks anything that actors share, so they suit hot paths.

use std::cell::RefCell;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::Value;

use crate::cell::ActorCell;
use crate::health::Persistence;
use crate::message::current_scope;

thread_local! {
    pub(crate) static POLLED_ACTOR: RefCell<Option<Arc<ActorCell>>> = const { RefCell::new(None) };
}

fn with_actor(record: impl FnOnce(&ActorCell)) {
    POLLED_ACTOR.with_borrow(|actor| {
        if let Some(cell) = actor {
            record(cell);
        }
    });
}

/// Records that one piece of work is done. A `Task` returns its result instead.
pub fn success() {
    with_actor(|cell| {
        cell.record_result(&[], Duration::ZERO, Persistence::WhileRepeated);
    });
}

/// Records the result of work that is retried, without logging it. A failure counts until the next success, so a loop
/// must also record a success when the work is no longer needed.
pub fn attempt(what: &str, cause: Option<impl Display>) {
    let error = cause.map(|it| format!("{what}: {it}"));
    with_actor(|cell| {
        cell.record_result(error.as_slice(), Duration::MAX, Persistence::UntilSuccess);
    });
}

/// Like `attempt`, and logs each new error.
pub fn result(result: Result<(), String>) {
    with_actor(|cell| {
        cell.record_result(result.err().as_slice(), Duration::ZERO, Persistence::UntilSuccess);
    });
}

/// Records and logs a failure of work that comes on demand. `kactor status` reports it only while it repeats, because
/// an idle loop has no success that would end it.
pub fn failure(message: impl Display) {
    with_actor(|cell| {
        cell.record_result(&[message.to_string()], Duration::ZERO, Persistence::WhileRepeated);
    });
}

/// Records an error that `kactor status` must not blame on this actor, such as one that a client or a peer can cause.
pub fn error(what: &str, cause: impl Display) {
    with_actor(|cell| cell.record_tolerated_error(format!("{what}: {cause}")));
}

/// Like `error`, and logs a warning.
pub fn warn(what: &'static str, cause: impl Display) {
    let actor = current_scope().and_then(|it| it.actor);
    tracing::warn!(actor = actor.as_ref().map(|it| it.as_str()), error = %cause, "{what}");
    error(what, cause);
}

/// Records an `error` if there is a cause, and otherwise a `success`.
pub fn outcome(what: &str, cause: Option<impl Display>) {
    match cause {
        Some(cause) => error(what, cause),
        None => success(),
    }
}

/// Sets one field of the state of a task or a pump. The value must be small.
pub fn show(name: &'static str, value: impl Into<Value>) {
    with_actor(|cell| cell.show(name, value.into()));
}

/// Says what a pump waits for between two pieces of work.
pub fn waits_for(what: &'static str) {
    show("waitsFor", what);
}
