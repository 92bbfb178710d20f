//! The messages of the actors that work only on the leader: the controllers and the scheduler.
//!
//! ```text
//! cache -- LeadershipChanged, Resync, CacheChanged --> actor -- requests --> requests/NAME --> API
//!                                                        ^------ outcomes ------'
//! ```
//!
//! `requests/NAME` is the actor's request actor, a helper that makes its API calls.
//!
//! Every sender waits until its last messages have been handled before it sends more, and collects what happens in the
//! meantime into the next batch. So batches grow with the load, and a mailbox never fills up.
//!
//! The leader's lease lapses whenever a quorum is silent for half a second. If the same epoch resumes, the actors have
//! only paused, and keep their queues and timers.
//!
//! No change is lost when an actor restarts. Its cache subscription and its request actor stop with the old incarnation
//! (one run of the actor), and the new incarnation starts with `LeadershipChanged` and `Resync`. Messages for the old
//! incarnation precede these two in the mailbox. The new incarnation ignores them, because at that point it does not
//! consider itself the leader and has sent no requests.

mod batch;
mod messages;
mod request_actor;
mod server_fault;

pub use batch::{Batch, BatchItem, Traced, send_items};
pub use messages::{Delivery, LeadershipChanged, Resync, RoleChange, subscribe_actor};
pub use request_actor::{LeaderRequest, RequestActorHandle};
pub use server_fault::is_server_fault;
