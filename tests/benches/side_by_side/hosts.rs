//! Runs a benchmark on kactor hosts that each have a network namespace.

use kactor_tests::harness::{TestHost, TestHosts, busybox};

/// Calls `measure` with `n` hosts that are not started yet.
pub fn run<T: Send>(n: u8, measure: impl AsyncFnOnce(&mut TestHosts) -> T + Send) -> T {
    let runtime = tokio::runtime::Handle::current();
    // `TestHosts` moves its thread into a new network namespace.
    let isolated = || runtime.block_on(measure(&mut TestHosts::new(n).unwrap()));
    std::thread::scope(|scope| scope.spawn(isolated).join().unwrap())
}

pub fn import_busybox(host: &TestHost) {
    let tarball = busybox::tarball(host.dir());
    let imported = host.kactor(&["image", "import", tarball.to_str().unwrap()]);
    assert!(imported.is_ok(), "{}", imported.combined());
}
