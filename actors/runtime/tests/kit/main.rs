//! Integration tests of the actor runtime: mailbox bounds, replies, ordering, supervision, inspection and remoting.
//!
//! They run on a real host and wait for conditions, never for fixed times. The simulations crate runs actors on a
//! virtual clock.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod inspection;
mod mailboxes;
mod remoting;
mod supervision;
mod tasks;
mod test_actor;
mod work;
