//! Reads the files that people write, and formats text for their terminals.

#![forbid(unsafe_code)]

pub mod config_file;
pub mod format;
pub mod terminal;
pub mod text_file;
pub mod yaml_source;
