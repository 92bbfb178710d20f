//! Container logs: where they are (`pod_logs`), how they are followed (`reader`), and their CRI format (`format`).

pub(crate) mod format;
pub(crate) mod pod_logs;
pub(crate) mod reader;
