//! Tests of the simulated world: virtual time, a fixed start date, and crashes that stop all of a host's tasks.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_runtime::env::{Executor, OpenMode, ProcessSpec};
use kactor_simulations::SimWorld;

#[test]
fn wall_clock_starts_at_fixed_date_and_follows_virtual_time() {
    SimWorld::run(1, |world| async move {
        let host = world.host("n1");
        assert_eq!(host.env().wall().to_string(), "2026-01-01T00:00:00Z");
        host.env().sleep(Duration::from_secs(86_400)).await;
        assert_eq!(host.env().wall().to_string(), "2026-01-02T00:00:00Z");
        assert_eq!(host.env().monotonic(), Duration::from_secs(86_400));
    });
}

#[test]
fn clock_jump_affects_only_one_hosts_wall_clock() {
    SimWorld::run(1, |world| async move {
        let (a, b) = (world.host("a"), world.host("b"));
        world.sleep(Duration::from_secs(10)).await;
        a.set_wall(Timestamp(5));
        world.sleep(Duration::from_secs(1)).await;
        assert_eq!(a.env().wall(), Timestamp(1005));
        assert_eq!(b.env().wall().to_string(), "2026-01-01T00:00:11Z");
        assert_eq!(a.env().monotonic(), b.env().monotonic());
    });
}

struct SetOnDrop(Arc<AtomicBool>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn crash_drops_one_hosts_tasks_and_invalidates_its_files() {
    SimWorld::run(1, |world| async move {
        let (a, b) = (world.host("a"), world.host("b"));
        let dropped = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        for (host, dropped) in [&a, &b].into_iter().zip(&dropped) {
            let guard = SetOnDrop(dropped.clone());
            let sleep = host.env().sleep(Duration::from_secs(3600));
            host.env().spawn(Executor::Control, async move {
                sleep.await;
                drop(guard);
            });
        }
        world.sleep(Duration::from_secs(1)).await;
        let file = a.env().disk.open(Path::new("/f"), OpenMode::CreateNew).unwrap();
        a.crash().await;
        assert!(dropped[0].load(Ordering::Relaxed) && !dropped[1].load(Ordering::Relaxed));
        assert!(
            file.write_all_at(0, b"x").is_err(),
            "a file opened before the crash must be unusable"
        );
    });
}

#[test]
#[should_panic(expected = "tasks panicked: [\"a: deliberate panic\"]")]
fn uncaught_panic_fails_the_run() {
    SimWorld::run(1, |world| async move {
        world.host("a").env().spawn(Executor::Control, async { panic!("deliberate panic") });
        world.sleep(Duration::from_secs(1)).await;
    });
}

#[test]
fn hosts_have_independent_rngs() {
    let first_uuid_after = |first: &'static str| {
        SimWorld::run(3, |world| async move {
            world.host(first).env().random_u64();
            world.host("n1").env().random_uuid()
        })
    };
    assert_eq!(first_uuid_after("a"), first_uuid_after("b"));
}

#[test]
fn spawning_a_process_is_unsupported() {
    SimWorld::run(1, |world| async move {
        let ls = ProcessSpec { program: "/bin/ls".into(), args: vec![], env: vec![], dir: None };
        let error = world.host("n1").env().processes.spawn_detached(&ls).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::Unsupported);
    });
}

#[test]
fn timers_fire_in_order() {
    let order = SimWorld::run(1, |world| async move {
        let host = world.host("n1");
        for nth in (1..=360_u64).rev() {
            host.env().sleep(Duration::ZERO).await;
            let sleep = host.env().clock.sleep_until(Duration::from_secs(nth * 10));
            let env = host.env().clone();
            let trace = world.trace().clone();
            host.env().spawn(Executor::Control, async move {
                sleep.await;
                trace.write(env.monotonic(), nth);
            });
        }
        world.sleep(Duration::from_secs(3601)).await;
        let lines = world.trace().lines();
        lines.iter().filter_map(|it| it.split(' ').next_back()?.parse().ok()).collect::<Vec<u64>>()
    });
    assert_eq!(order, (1..=360).collect::<Vec<_>>());
}
