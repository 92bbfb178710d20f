//! This release's feature level and certificate lifetime. Tests can override them in builds with debug assertions.
//!
//! A feature level is a version number for the contents of the Raft log, like etcd's cluster version.

use std::time::Duration;

use kactor_pki::CERTIFICATE_LIFETIME;
use kactor_state::FEATURE_LEVEL_MAX;

/// Set during an upgrade's trial run, in which the new binary runs before it is installed. It holds the highest feature
/// level of the installed binary.
pub const TRIAL_VARIABLE: &str = "KACTOR_UPGRADE_TRIAL";

/// `None` unless this process is an upgrade's trial run.
pub fn trial_feature_level() -> Option<u32> {
    std::env::var(TRIAL_VARIABLE).ok()?.parse().ok()
}

/// The highest feature level that this host supports. During a trial, the level must not rise above that of the
/// installed binary, or the host could not return to it.
pub fn feature_level_max() -> u32 {
    binary_feature_level_max().min(trial_feature_level().unwrap_or(u32::MAX))
}

fn binary_feature_level_max() -> u32 {
    #[cfg(debug_assertions)]
    if let Some(level) = crate::test_hooks::feature_level_max() {
        return level;
    }
    FEATURE_LEVEL_MAX
}

/// The lifetime of the certificates that this host issues or requests.
pub fn certificate_lifetime() -> Duration {
    #[cfg(debug_assertions)]
    if let Some(lifetime) = crate::test_hooks::certificate_lifetime() {
        return lifetime;
    }
    CERTIFICATE_LIFETIME
}
