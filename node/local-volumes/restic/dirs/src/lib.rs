//! Replaces the crate `dirs` for `rustic_core`. The original depends on `option-ext`, whose license is MPL-2.0.

#![forbid(unsafe_code)]

use std::path::PathBuf;

/// kactor turns rustic's cache off, so there is no directory for it.
pub fn cache_dir() -> Option<PathBuf> {
    None
}
