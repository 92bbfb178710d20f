//! The history of objects: each control host records the changes that its store applies, and serves them under
//! `/kactor/v1/history`.
//!
//! ```text
//! apply -> feed -> recorder -> segment files -> queries (history, object, diff), actions
//!                                            -> undo_plan -> undo -> the API, as the caller
//! ```

#![forbid(unsafe_code)]

mod actions;
mod cascade;
mod claims;
mod dependents;
mod drift;
mod feed;
#[cfg(test)]
mod fixture;
mod frame;
mod grouping;
mod history;
mod own_access;
mod owners;
mod queries;
mod recorder;
mod removal;
mod render;
pub mod response;
mod restore;
mod revert;
mod scale_down;
mod search_queue;
mod segments;
mod serve;
mod target;
pub mod time;
mod undo;
mod undo_changes;
mod undo_plan;
mod volume_restores;

pub use feed::ChangeFeed;
pub use history::History;
pub use render::{to_yaml, unified_diff};
pub use segments::{Limits, remove_files};
pub use serve::serve;
