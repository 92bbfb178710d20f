//! Tests of injected disk and clock faults.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::path::Path;
use std::time::Duration;

use kactor_runtime::env::{Disk, OpenMode};
use kactor_simulations::{DurationRange, SimWorld};

const FILE: &str = "/f";

#[test]
fn flipped_write_silently_changes_one_bit() {
    SimWorld::run(1, |world| async move {
        let disk = world.host("n1").disk().clone();
        let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
        disk.corrupt_next_writes(2);
        for (offset, is_flipped) in [(0, true), (100, true), (200, false)] {
            file.write_all_at(offset, &[0xAA; 100]).unwrap();
            let mut contents = [0; 100];
            file.read_at(offset, &mut contents).unwrap();
            let n_bits: u32 = contents.iter().map(|it| (it ^ 0xAA).count_ones()).sum();
            assert_eq!(n_bits, u32::from(is_flipped), "at {offset}");
        }
    });
}

#[test]
fn disk_fills_at_limit_until_space_is_restored() {
    SimWorld::run(2, |world| async move {
        let disk = world.host("n1").disk().clone();
        let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
        file.write_all_at(0, &[1; 1000]).unwrap();
        disk.set_free_bytes(Some(50));
        assert_eq!(disk.free_bytes(Path::new("/")).unwrap(), 50);
        file.write_all_at(1000, &[1; 50]).unwrap();
        let full = file.write_all_at(1050, &[1]).unwrap_err();
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
        disk.set_free_bytes(None);
        file.write_all_at(1050, &[1]).unwrap();
    });
}

#[test]
fn sync_time_varies_within_range() {
    SimWorld::run(3, |world| async move {
        let disk = world.host("n1").disk().clone();
        let sync_time: DurationRange = "10ms..50ms".parse().unwrap();
        disk.set_sync_time_range(sync_time);
        let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
        let mut times = Vec::new();
        for _ in 0..20 {
            let start = world.now();
            file.sync_data().await.unwrap();
            times.push(world.now() - start);
        }
        let max = sync_time.max + Duration::from_millis(1); // tokio's timers round up.
        assert!(times.iter().all(|it| (sync_time.min..=max).contains(it)), "{times:?}");
        assert!(times.iter().max() > times.iter().min(), "{times:?}");
    });
}

#[test]
fn drifting_clock_advances_at_its_rate_without_jumps() {
    SimWorld::run(4, |world| async move {
        let (fast, slow) = (world.host("fast"), world.host("slow"));
        world.sleep(Duration::from_secs(100)).await;
        let before = (fast.env().monotonic(), fast.env().wall());
        fast.set_drift(1000);
        slow.set_drift(-1000);
        assert_eq!(
            (fast.env().monotonic(), fast.env().wall()),
            before,
            "setting the drift does not make the clocks jump"
        );
        world.sleep(Duration::from_secs(1000)).await;
        assert_eq!(fast.env().monotonic(), Duration::from_secs(1101));
        assert_eq!(slow.env().monotonic(), Duration::from_secs(1099));
        assert_eq!(fast.env().wall().since(slow.env().wall()), Duration::from_secs(2));
        let before = fast.env().monotonic();
        fast.set_drift(0);
        assert_eq!(fast.env().monotonic(), before);
        world.sleep(Duration::from_secs(10)).await;
        assert_eq!(fast.env().monotonic(), before + Duration::from_secs(10));
    });
}

#[test]
fn sleep_follows_the_drifting_clock() {
    SimWorld::run(5, |world| async move {
        let host = world.host("n1");
        host.set_drift(100_000);
        host.env().sleep(Duration::from_secs(11)).await;
        assert!(host.env().monotonic() >= Duration::from_secs(11));
        let now = world.now();
        assert!((Duration::from_secs(10)..Duration::from_millis(10_002)).contains(&now), "{now:?}");
        // Change the rate during a sleep.
        let until = host.env().monotonic() + Duration::from_secs(11);
        let sleep = host.env().clock.sleep_until(until);
        let slower = async {
            world.sleep(Duration::from_secs(5)).await;
            host.set_drift(-500_000);
        };
        futures::join!(sleep, slower);
        assert!(host.env().monotonic() >= until);
        let elapsed = world.now() - now;
        assert!(
            elapsed > Duration::from_secs(15),
            "5 s at full speed, then half speed: {elapsed:?}"
        );
    });
}

#[test]
fn wall_clock_jump_does_not_affect_monotonic_clock() {
    SimWorld::run(6, |world| async move {
        let host = world.host("n1");
        world.sleep(Duration::from_secs(100)).await;
        let (wall, monotonic) = (host.env().wall(), host.env().monotonic());
        host.jump_wall(-30_000);
        assert_eq!(wall.since(host.env().wall()), Duration::from_secs(30));
        host.jump_wall(90_000);
        assert_eq!(host.env().wall().since(wall), Duration::from_secs(60));
        assert_eq!(host.env().monotonic(), monotonic);
    });
}
