//! The plugin API is stable: the example plugin of commit 328a32d7 must compile and pass its tests.
//!
//! The files in `released/` are unchanged copies. Never edit them.

#![allow(deprecated)]

#[path = "released/lib.rs"]
mod plugin;
