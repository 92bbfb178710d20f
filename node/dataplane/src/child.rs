//! The unprivileged processes that parse outside traffic, and the code with which their parent runs them.

pub mod dns;
pub mod log;
pub mod messages;
pub mod process;
pub mod program;
pub mod supervisor;
