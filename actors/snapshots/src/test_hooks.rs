//! A test hook, compiled only with debug assertions.

use std::time::Duration;

/// Overrides how late a scheduled snapshot may be.
pub(crate) fn snapshot_overdue_after() -> Option<Duration> {
    let seconds = std::env::var("KACTOR_TEST_SNAPSHOT_OVERDUE_SECONDS").ok()?;
    Some(Duration::from_secs(seconds.parse().expect("the test sets a number")))
}
