//! The history checker: decides from what the clients saw whether the API kept its consistency guarantees. Pure.
//!
//! ```text
//! watch events --> ChangeLog --> watches      each watch is a slice of the log
//!                           `--> ordering     each call has a place in the log that respects real time
//! probes ----------------------> revocation   a host that has refused a revoked credential keeps refusing it
//! ```
//!
//! The watches propose an order of all writes, and the checker verifies that this order explains every answer. It
//! therefore needs no search: its time is O(n log n) and its memory O(n) in the length of the history.

mod change_log;
pub mod coverage;
pub mod history;
mod model;
mod ordering;
mod revocation;
mod tests;
pub mod violation;
mod watches;

use self::change_log::ChangeLog;
use self::history::ClientHistory;
use self::violation::Violations;

pub fn check(history: &ClientHistory) -> Violations {
    let mut violations = Violations::default();
    for collection in &history.collections {
        let log = ChangeLog::build(collection, &mut violations);
        watches::check(collection, history.server, &log, &mut violations);
        ordering::check(collection, history.server, &log, &mut violations);
    }
    revocation::check(&history.access, &mut violations);
    violations
}
