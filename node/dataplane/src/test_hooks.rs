//! A test hook, compiled only with debug assertions.

/// Overrides after how many seconds the Ingress proxy counts as hung.
pub(crate) fn hang_seconds(child: &str) -> Option<u32> {
    let seconds = std::env::var("KACTOR_TEST_PROXY_HANG_SECONDS").ok()?;
    (child == "proxy").then(|| seconds.parse().expect("the test sets a number"))
}
