//! The Kubernetes version that kactor implements.
//!
//! This is the only place that names it. wire/schema/tools/regenerate.py reads it too (docs/kubernetes-versions.md).

// A macro, because `concat!` accepts no constants.
macro_rules! minor {
    () => {
        "37"
    };
}

pub const MAJOR: &str = "1";
pub const MINOR: &str = minor!();

/// The major and minor version with a dot between them, as in the user agent of probes.
pub const MAJOR_MINOR: &str = concat!("1.", minor!());

/// The Kubernetes version, with the kactor version as build metadata.
pub const GIT_VERSION: &str = concat!("v1.", minor!(), ".0+kactor-", env!("CARGO_PKG_VERSION"));
