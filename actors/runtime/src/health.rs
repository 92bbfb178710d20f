//! The results of an actor's work, and the rule for when it *keeps failing*, which `kactor status` reports.

use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::health::{FailingActor, Failure};
use kactor_protocol::{ActorName, Timestamp};

use crate::cell::ActorCell;
use crate::env::Env;
use crate::message::truncate_utf8;
use crate::system::ActorSystem;

/// Errors are reported after this long without a success. An election or a restart of another host takes less.
pub(crate) const ERROR_GRACE: Duration = Duration::from_secs(60);
/// This many panics are reported, if each comes within `PANIC_WINDOW` of the one before, until that much time passes.
const PANICS_MIN: u32 = 3;
const PANIC_WINDOW: Duration = Duration::from_secs(120);
/// `Persistence::WhileRepeated` needs this many errors, each within `PANIC_WINDOW` of the one before.
const REPEATS_MIN: u32 = 3;
/// Work that fails sooner after its start is in a crash loop.
const STABLE_AFTER: Duration = Duration::from_secs(10);
const ERROR_BYTES_MAX: usize = 1000;
const ERRORS_MAX: usize = 2000;

/// Decisions use the monotonic time, and people read the wall-clock time.
#[derive(Debug, Clone, Copy)]
struct Moment {
    monotonic: Duration,
    wall: Timestamp,
}

/// How long an error counts against an actor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Persistence {
    /// For work that is retried.
    #[default]
    UntilSuccess,
    /// For work on demand, which may never be tried again.
    WhileRepeated,
}

/// Failures in a row.
#[derive(Debug)]
struct Streak {
    count: u32,
    first: Moment,
    last: Moment,
    message: String,
}

impl Streak {
    fn extend(previous: Option<Self>, now: Moment, message: String) -> Self {
        let (count, first) = previous.map_or((0, now), |it| (it.count, it.first));
        Self { count: count.saturating_add(1), first, last: now, message }
    }

    fn is_lasting(&self, now: Duration, persistence: Persistence) -> bool {
        let grace_end = self.first.monotonic + ERROR_GRACE;
        match persistence {
            Persistence::UntilSuccess => now >= grace_end,
            Persistence::WhileRepeated => {
                self.count >= REPEATS_MIN && self.last.monotonic >= grace_end && self.is_recent(now)
            }
        }
    }

    fn is_recent(&self, now: Duration) -> bool {
        now < self.last.monotonic + PANIC_WINDOW
    }
}

/// Survives restarts of the actor.
#[derive(Debug, Default)]
pub(crate) struct Health {
    last_success: Option<Timestamp>,
    n_successes: u64,
    last_error_at: Option<Timestamp>,
    errors: Option<Streak>,
    persistence: Persistence,
    /// All errors of the last result.
    current_errors: Vec<String>,
    /// Those of them that the log has.
    logged_errors: Vec<String>,
    panics: Option<Streak>,
    /// The start of the current activation, and how long it may take.
    activation: Option<(Moment, Duration)>,
    /// The fields of `report::show`.
    shown: Vec<(&'static str, Value)>,
}

impl Health {
    fn record_success(&mut self, now: Moment) {
        self.n_successes += 1;
        (self.last_success, self.activation, self.errors) = (Some(now.wall), None, None);
    }

    fn record_error(&mut self, now: Moment, message: String, persistence: Persistence) {
        self.persistence = persistence;
        if persistence == Persistence::WhileRepeated {
            self.errors = self.errors.take().filter(|it| it.is_recent(now.monotonic));
        }
        (self.last_error_at, self.activation) = (Some(now.wall), None);
        self.errors = Some(Streak::extend(self.errors.take(), now, message));
    }

    fn record_panic(&mut self, now: Moment, message: String) {
        self.shown.clear();
        (self.last_error_at, self.activation) = (Some(now.wall), None);
        let recent = self.panics.take().filter(|it| it.is_recent(now.monotonic));
        self.panics = Some(Streak::extend(recent, now, message));
    }

    /// Returns the current errors that have not been logged, if they have lasted long enough.
    fn take_unlogged(&mut self, log_after: Duration) -> Vec<String> {
        if self
            .errors
            .as_ref()
            .is_some_and(|it| it.last.monotonic < it.first.monotonic.saturating_add(log_after))
        {
            return Vec::new();
        }
        let logged = std::mem::replace(&mut self.logged_errors, self.current_errors.clone());
        if logged == self.current_errors {
            return Vec::new();
        }
        self.current_errors.iter().filter(|it| !logged.contains(it)).cloned().collect()
    }

    fn n_errors(&self) -> u32 {
        self.errors.as_ref().map_or(0, |it| it.count)
    }

    fn failure(&self, now: Duration) -> Option<(Failure, Timestamp)> {
        if let Some(it) =
            self.panics.as_ref().filter(|it| it.count >= PANICS_MIN && it.is_recent(now))
        {
            return Some((Failure::Panics { last: it.message.clone() }, it.first.wall));
        }
        if let Some(it) = self.errors.as_ref().filter(|it| it.is_lasting(now, self.persistence)) {
            return Some((Failure::Errors { last: it.message.clone() }, it.first.wall));
        }
        let (start, limit) = self.activation?;
        (now >= start.monotonic + limit).then_some((Failure::Stuck, start.wall))
    }
}

impl ActorCell {
    fn now(&self) -> Moment {
        Moment { monotonic: self.clock.monotonic(), wall: self.clock.wall() }
    }

    pub(crate) fn expect_result_within(&self, limit: Option<Duration>) {
        self.info.stats().health.get_or_insert_default().activation =
            limit.map(|it| (self.now(), it));
    }

    /// No errors mean success. Returns the number of failures in a row.
    pub(crate) fn record_result(
        &self,
        errors: &[String],
        log_after: Duration,
        persistence: Persistence,
    ) -> u32 {
        let errors =
            errors.iter().take(ERRORS_MAX).map(|it| truncate_utf8(it.clone(), ERROR_BYTES_MAX));
        let mut stats = self.info.stats();
        let health = stats.health.get_or_insert_default();
        health.current_errors = errors.collect();
        let first = health.current_errors.first().cloned();
        match &first {
            Some(error) => health.record_error(self.now(), error.clone(), persistence),
            None => health.record_success(self.now()),
        }
        let (n_errors, unlogged) = (health.n_errors(), health.take_unlogged(log_after));
        stats.last_error = first.or(stats.last_error.take());
        drop(stats);
        // The error may quote a Secret, so it goes into a field, which support bundles redact.
        for error in unlogged {
            tracing::warn!(actor = %self.info.address.name, %error, "background work failed; will retry");
        }
        n_errors
    }

    pub(crate) fn record_tolerated_error(&self, message: String) {
        let mut stats = self.info.stats();
        stats.health.get_or_insert_default().last_error_at = Some(self.clock.wall());
        stats.last_error = Some(truncate_utf8(message, ERROR_BYTES_MAX));
    }

    pub(crate) fn show(&self, name: &'static str, value: Value) {
        let mut stats = self.info.stats();
        let shown = &mut stats.health.get_or_insert_default().shown;
        match shown.iter().position(|it| it.0 == name) {
            Some(index) => shown[index].1 = value,
            None => shown.push((name, value)),
        }
    }

    pub(crate) fn record_panic(&self, message: &str) {
        let message = truncate_utf8(message.to_owned(), ERROR_BYTES_MAX);
        self.info.stats().health.get_or_insert_default().record_panic(self.now(), message);
    }

    /// Adds the results to the state that `kactor inspect` shows, with the same fields before the first result.
    pub(crate) fn with_results(&self, mut state: Value) -> Value {
        let stats = self.info.stats();
        let no_results = Health::default();
        let health = stats.health.as_deref().unwrap_or(&no_results);
        if state.is_object() || state.is_null() {
            if state["state"].is_object() || state["state"].is_null() {
                for (name, value) in &health.shown {
                    state["state"][*name] = value.clone();
                }
            }
            state["results"] = json!({
                "successes": health.n_successes,
                "lastSuccess": health.last_success.map(Timestamp::rfc3339),
                "lastError": stats.last_error.clone(),
                "lastErrorAt": health.last_error_at.map(Timestamp::rfc3339),
                "errorsInARow": health.n_errors(),
            });
        }
        state
    }
}

impl ActorSystem {
    /// Returns the errors of an actor's last result, however recent they are.
    pub fn current_errors(&self, actor: &str) -> Vec<String> {
        let cell = ActorName::new(actor).ok().and_then(|it| self.entry(&it));
        cell.and_then(|it| Some(it.info.stats().health.as_ref()?.current_errors.clone()))
            .unwrap_or_default()
    }

    /// Returns the actors of this host that keep failing, sorted by name.
    pub fn failing_actors(&self) -> Vec<FailingActor> {
        let now = self.env().monotonic();
        let failing = self.entries("").into_iter().filter_map(|cell| {
            let (failure, since) = cell.info.stats().health.as_ref()?.failure(now)?;
            Some(FailingActor { actor: cell.info.address.name.clone(), failure, since })
        });
        failing.collect()
    }
}

impl Env {
    /// For a process that is not a host, and so has no `ActorSystem` at hand.
    pub fn failing_actors(&self) -> Vec<FailingActor> {
        self.task_supervisor.current().map(|it| it.failing_actors()).unwrap_or_default()
    }

    /// Runs long `work`, and records a success once it has lasted a while. A success at its start would hide a crash
    /// loop, and without any, one earlier error would count for as long as the work runs.
    pub async fn report_success_once_stable<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        tokio::select! {
            biased;
            output = &mut work => return output,
            () = self.sleep(STABLE_AFTER) => crate::report::success(),
        }
        work.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each event is `KIND@SECOND`.
    fn failure_after(events: &str, now: u64) -> Option<(Failure, u64)> {
        let mut health = Health::default();
        for event in events.split_whitespace() {
            let (kind, second) = event.split_once('@').unwrap();
            let second = second.parse().unwrap();
            let at = Moment {
                monotonic: Duration::from_secs(second),
                wall: Timestamp::from_seconds(second),
            };
            match kind {
                "ok" => health.record_success(at),
                "error" => health.record_error(at, event.to_owned(), Persistence::UntilSuccess),
                "item" => health.record_error(at, event.to_owned(), Persistence::WhileRepeated),
                "panic" => health.record_panic(at, event.to_owned()),
                _ => health.activation = Some((at, Duration::from_secs(600))),
            }
        }
        health.failure(Duration::from_secs(now)).map(|(failure, since)| (failure, since.seconds()))
    }

    #[test]
    fn only_lasting_failures_are_reported() {
        let errors = |last: &str, since| Some((Failure::Errors { last: last.into() }, since));
        let panics = |last: &str, since| Some((Failure::Panics { last: last.into() }, since));
        for (events, now, expected) in [
            ("", 9999, None),
            ("error@1 error@30", 60, None),
            ("error@1 error@30", 61, errors("error@30", 1)),
            ("error@1 ok@70", 71, None),
            ("error@1 ok@2 error@50", 70, None),
            ("item@1 item@2 item@3", 100, None),
            ("item@1 item@70", 70, None),
            ("item@1 item@30 item@61", 61, errors("item@61", 1)),
            ("item@1 item@30 item@61", 181, None),
            ("item@1 item@2 item@500", 500, None),
            ("panic@1 panic@2", 100, None),
            ("panic@1 ok@1 panic@2 ok@2 panic@3 ok@3", 3, panics("panic@3", 1)),
            ("panic@1 panic@2 panic@3", 123, None),
            ("panic@1 panic@2 panic@500", 500, None),
            ("start@5", 604, None),
            ("start@5", 605, Some((Failure::Stuck, 5))),
            ("start@5 ok@700", 701, None),
        ] {
            assert_eq!(failure_after(events, now), expected, "{events} at {now}");
        }
    }
}
