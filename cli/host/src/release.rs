//! This release's feature level and certificate lifetime. Tests can override them in builds with debug assertions.

use std::time::Duration;

use kactor_gateway::pki::CERTIFICATE_LIFETIME;
use kactor_state::FEATURE_LEVEL_MAX;

/// The highest feature level that this host supports.
pub fn feature_level_max() -> u32 {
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
