//! The one write pipeline, and reads and watches beside it: every request to the cluster's state goes through [`Api`].
//!
//! parse → convert → default → prune or strict check → mutate → validate → propose, for every kind alike: a kind is a
//! row of kactor-objects' registry. Who asks makes no difference (design section 6): HTTP, controllers,
//! the scheduler and nodes send the same [`Request`]. Deciding is synchronous, over the local state; doing is
//! `Store::propose`, and a lost race is decided again on newer state (`commit.rs`).

mod actions;
mod admission;
pub mod allocate;
pub mod api;
pub mod audit;
mod authentication;
mod authorities;
pub mod authorize;
mod body;
mod bootstrap;
mod commit;
mod components;
mod config_file;
mod continue_token;
mod conversion;
mod delegates;
mod delete;
mod disruption;
mod encrypt;
mod excerpt;
mod fields;
mod flow_control;
mod freshness;
pub mod fuzz;
mod go_duration;
mod identity;
mod items;
mod kinds;
mod measured;
pub mod notes;
pub mod outside;
mod pass_on;
mod perform;
mod read;
pub mod remote;
mod representation;
pub mod request;
mod reviews;
mod selection;
mod service_account;
mod service_range;
mod settle;
mod splice;
mod together;
mod token;
mod told;
mod turns;
pub mod watch;
mod webhooks;
mod write;
pub mod yaml;

pub use allocate::{INTERNAL_GROUP, allocation_key};
pub use api::{Api, ApiConfig, ApiError, Endpoint};
pub use audit::{AuditRecord, AuditSink};
pub use authentication::{Authentication, TokenWebhook};
pub use authorities::{Authorities, FRONT_PROXY};
pub use authorize::attributes::{Attributes, Decision, Target};
pub use authorize::chain::Authorization;
pub use bootstrap::NAMESPACES;
pub use components::Acting;
pub use config_file::ConfigError;
pub use config_file::parse as config_document;
pub use delegates::{Delegate, Delegates};
pub use encrypt::EncryptionKey;
pub use excerpt::without_managed_fields;
pub use flow_control::{
    About, Asking, Flow, FlowControl, FlowSchema, LevelLimit, PriorityLevel, Queuing,
};
pub use go_duration::go_duration;
pub use items::Items;
pub use kactor_objects::status::{Reason, Status};
pub use measured::{Meter, NodeUsage, Place, Usage};
pub use notes::{Discard, Note, NoteSink, Outcome};
pub use outside::{Outside, Pretended, Unanswered};
pub use remote::Remote;
pub use remote::reviewer::ReviewVersion;
pub use request::{
    Body, Bookmarks, Caller, Conflicts, DryRun, FieldValidation, Form, IncludeObject,
    InitialEvents, Object, Operation, Options, PatchType, Preconditions, Propagation, Request,
    Resource, Response, User, VersionMatch, WatchRequest,
};
pub use service_account::VerifiedToken;
pub use service_range::{ServiceRange, ServiceRangeError};
pub use token::{TokenError, TokenKeys};
pub use watch::{EventType, ObjectWatch, WatchEvent};

#[cfg(test)]
mod tests;
