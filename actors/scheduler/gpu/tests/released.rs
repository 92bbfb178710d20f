//! The plugin API is stable: the example plugins of commits 328a32d7 and 6c6b7c95 must compile and pass their tests.
//!
//! The files in `released/` are unchanged copies. Never edit them.

#![allow(deprecated)]

#[path = "released/lib.rs"]
mod plugin_328a32d7;
#[path = "released/6c6b7c95/lib.rs"]
mod plugin_6c6b7c95;
