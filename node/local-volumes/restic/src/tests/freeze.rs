//! Backups of volumes that change between the scans.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use kactor_volume_model::tags::HOOKS_TAG;

use super::faults::hooked;
use super::{Fixture, access_to, inventory, noise};
use crate::cipher::hash;
use crate::content::BLOCK_BYTES;
use crate::{
    BackupGroup, BackupReport, BackupRequest, Caller, CaptureFailure, Consistency, Error, Event,
    Operation, Outcome, Pause, run,
};

const LIMIT: Duration = Duration::from_secs(300);
const MIB: u64 = BLOCK_BYTES as u64;

/// An application that writes before each round, just before the freeze, and just after it.
struct Application<'a> {
    write: &'a (dyn Fn() + Sync),
    on_frozen: &'a (dyn Fn() + Sync),
    limit: Option<Duration>,
    spool_bytes: u64,
    freeze: Result<(), String>,
    pause: Pause,
    /// Whether its hooks hold, if it relies on any.
    hooks: Option<bool>,
    is_frozen: Arc<AtomicBool>,
}

impl Caller for Application<'_> {
    fn on_event(&self, event: Event) {
        assert!(event != Event::Captured || !self.is_frozen.load(Ordering::SeqCst));
        if event == Event::CatchingUp {
            (self.write)();
        }
    }

    fn freeze(&self) -> Result<(), String> {
        self.freeze.clone()?;
        (self.write)();
        self.is_frozen.store(true, Ordering::SeqCst);
        (self.on_frozen)();
        Ok(())
    }

    fn have_hooks_held(&self) -> bool {
        self.hooks.unwrap()
    }

    fn thaw(&self) -> Pause {
        assert!(self.is_frozen.swap(false, Ordering::SeqCst));
        (self.write)();
        self.pause
    }
}

impl<'a> Application<'a> {
    fn new(write: &'a (dyn Fn() + Sync)) -> Self {
        Self {
            write,
            on_frozen: &|| (),
            limit: Some(LIMIT),
            spool_bytes: u64::MAX,
            freeze: Ok(()),
            hooks: None,
            pause: Pause { length: Duration::from_secs(1), has_held: true },
            is_frozen: Arc::default(),
        }
    }

    fn back_up(&self, fixtures: &[&Fixture]) -> Vec<Result<BackupReport, Error>> {
        // Neither a snapshot nor a reflink can be made there.
        let scratch = tempfile::tempdir_in("/dev/shm").unwrap();
        let (mut volumes, mut repositories) = (Vec::new(), Vec::new());
        for (index, fixture) in fixtures.iter().enumerate() {
            let scratch = Some(scratch.path().join(index.to_string()));
            volumes.push(BackupRequest {
                scratch,
                scratch_bytes_max: self.spool_bytes,
                ..fixture.request()
            });
            volumes[index].tags.extend(self.hooks.map(|_| HOOKS_TAG.to_owned()));
            let is_frozen = self.is_frozen.clone();
            repositories.push(access_to(hooked(fixture, move |_, path| {
                assert!(path.starts_with("locks") || !is_frozen.load(Ordering::SeqCst), "{path}");
                Ok(())
            })));
        }
        let operation = Operation::Backup(BackupGroup { volumes, freeze_limit: self.limit });
        match run(&repositories, &operation, self).unwrap() {
            Outcome::Backup(results) => results,
            other => panic!("{other:?}"),
        }
    }
}

/// Makes the change that `step` selects. Many fail, as they would for an application.
fn change(volume: &Path, step: u32) {
    let random =
        |salt: u32, n: u64| u64::from(hash(format!("{step} {salt}").as_bytes()).as_u32()) % n;
    let dir = |salt: u32| volume.join(["a", "b", "c"][random(salt, 3) as usize]);
    let file = |salt: u32| dir(salt).join(random(salt + 1, 3).to_string());
    let open = || File::options().write(true).create(true).truncate(false).open(file(0));
    let offset = random(4, 3) * (MIB - 50) + random(5, 100);
    let _ = match random(6, 12) {
        0 => fs::rename(file(0), file(2)),
        1 => fs::rename(dir(0), dir(2)),
        2 => fs::hard_link(file(0), file(2)),
        3 => fs::remove_file(file(0)),
        4 => symlink("target", file(0)),
        5 => fs::set_permissions(file(0), Permissions::from_mode(0o640)),
        6 => open().and_then(|it| it.set_len(offset)),
        // Only the change time shows this write.
        _ => open().and_then(|it| {
            let modified = it.metadata()?.modified()?;
            it.write_all_at(&noise(step as u8, 100), offset)?;
            it.set_modified(modified)
        }),
    };
}

#[test]
fn restores_the_frozen_state_of_a_group_after_random_changes() {
    let groups = [0_u32, 1, 2].map(|seed| (seed, [Fixture::new(), Fixture::new()]));
    for fixture in groups.iter().flat_map(|it| &it.1) {
        for (dir, n_repeats) in [("a", 11_000), ("b", 1)] {
            fs::create_dir(fixture.volume.join(dir)).unwrap();
            fixture.write(&format!("{dir}/0"), &noise(0, 100).repeat(n_repeats));
            fixture.write(&format!("{dir}/1"), dir.as_bytes());
        }
    }
    std::thread::sleep(kactor_mounts::capture::SETTLE_TIME);
    for (seed, fixtures) in &groups {
        let (steps, frozen) =
            (AtomicU32::new(seed * 10_000), Mutex::new(Vec::<BTreeMap<PathBuf, String>>::new()));
        let write = || {
            for fixture in fixtures {
                let first = steps.fetch_add(4, Ordering::SeqCst);
                (first..first + 4).for_each(|step| change(&fixture.volume, step));
                fixture.write("counter", &first.to_le_bytes());
            }
        };
        let on_frozen =
            || *frozen.lock() = fixtures.iter().map(|it| inventory(&it.volume)).collect();
        let application = Application { on_frozen: &on_frozen, ..Application::new(&write) };
        // The second backup takes files from the first.
        for _ in 0..2 {
            for (index, result) in application.back_up(&fixtures.each_ref()).into_iter().enumerate()
            {
                let report = result.unwrap();
                assert_eq!(report.backup.consistency, Some(Consistency::Frozen), "{report:?}");
                assert_eq!(report.pause, Some(application.pause.length));
                let restored = fixtures[index].restore(None).unwrap();
                assert_eq!(inventory(&restored), frozen.lock()[index], "seed {seed}");
            }
        }
    }
}

#[test]
fn needs_space_only_for_changed_blocks_and_says_why_a_backup_is_live() {
    let (fixture, counter) = (Fixture::new(), AtomicU32::new(0));
    fixture.write("db", &vec![1; 3 * BLOCK_BYTES]);
    let db = File::options().write(true).open(fixture.volume.join("db")).unwrap();
    let write =
        || db.write_all_at(&counter.fetch_add(1, Ordering::SeqCst).to_le_bytes(), MIB).unwrap();
    let new = || Application::new(&write);
    let ended_after = |length| Application { pause: Pause { length, has_held: false }, ..new() };
    for (application, expected) in [
        (Application { spool_bytes: MIB, ..new() }, None),
        (Application { spool_bytes: MIB - 1, ..new() }, Some(CaptureFailure::NoSpace)),
        (Application { limit: None, ..new() }, Some(CaptureFailure::FreezeNotAllowed)),
        (
            Application { freeze: Err("no".into()), ..new() },
            Some(CaptureFailure::FreezeFailed("no".into())),
        ),
        (ended_after(LIMIT), Some(CaptureFailure::TooSlow)),
        (ended_after(Duration::ZERO), Some(CaptureFailure::Interrupted)),
    ] {
        let report = application.back_up(&[&fixture]).remove(0).unwrap();
        let consistency = if expected.is_some() { Consistency::Live } else { Consistency::Frozen };
        assert_eq!((report.consistency, report.capture_failure), (consistency, expected));
        assert_eq!(report.changed, ["db"]);
    }
    for has_held in [false, true] {
        let application = Application { limit: None, hooks: Some(has_held), ..new() };
        let report = application.back_up(&[&fixture]).remove(0).unwrap();
        assert_eq!(report.backup.has_guarantee(), has_held);
    }
    let report = Application::new(&|| ()).back_up(&[&fixture]).remove(0).unwrap();
    assert_eq!((report.consistency, report.pause), (Consistency::Unchanged, None));
    assert_eq!(inventory(&fixture.restore(None).unwrap()), inventory(&fixture.volume));
    fixture.verify().unwrap();
}

#[test]
fn notices_a_writer_that_is_not_frozen() {
    let (fixture, is_done) = (Fixture::new(), AtomicBool::new(false));
    let write = || fixture.write("file", b"x");
    let is_noticed = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                write();
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        // On a busy machine, the writer may not run during a freeze.
        let is_noticed = (0..100).any(|_| {
            let result = Application::new(&write).back_up(&[&fixture]).remove(0);
            result.is_ok_and(|it| it.capture_failure == Some(CaptureFailure::OtherWriter))
        });
        is_done.store(true, Ordering::SeqCst);
        is_noticed
    });
    assert!(is_noticed);
}

#[test]
fn volume_that_is_replaced_meanwhile_fails_alone() {
    let (moved, other) = (Fixture::new(), Fixture::new());
    moved.write("file", b"data");
    let replace = || {
        fs::rename(&moved.volume, moved.dir.path().join("trash")).unwrap();
        fs::create_dir(&moved.volume).unwrap();
    };
    let mut results = Application::new(&replace).back_up(&[&moved, &other]);
    assert!(results.remove(0).unwrap_err().message.contains("was moved or removed"));
    assert_eq!((moved.list().len(), other.list().len()), (0, 1));
}
