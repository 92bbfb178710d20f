//! Tests that an object is quarantined if processing it repeatedly crashes the host.
//!
//! A crash is simulated by restoring the `in-progress` file as it was while the object was being processed.

use super::*;
use crate::env::HostRuntime;

const POD: ObjectId<'static> = ObjectId { key: "//pods/default/bad", uid: "u1", generation: 1 };

struct TestHost {
    runtime: HostRuntime,
    dir: tempfile::TempDir,
}

impl TestHost {
    fn new() -> Self {
        Self { runtime: HostRuntime::start(), dir: tempfile::tempdir().unwrap() }
    }

    fn start(&self) -> Quarantine {
        Quarantine::open(self.runtime.env().disk.clone(), self.dir.path(), Timestamp(0))
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join(IN_PROGRESS_FILE)
    }

    /// Starts and crashes the host five times, then starts it again. `crash` returns the file as it was when the
    /// process died.
    fn crash_loop(&self, crash: impl Fn(&Quarantine) -> Vec<u8>) -> Quarantine {
        for _ in 0..5 {
            let quarantine = self.start();
            assert!(!quarantine.contains(POD));
            std::fs::write(self.file(), crash(&quarantine)).unwrap();
        }
        self.start()
    }
}

#[test]
fn fifth_crash_quarantines_generation_across_clean_restarts() {
    let host = TestHost::new();
    let quarantine = host.crash_loop(|it| it.run(POD, || std::fs::read(host.file()).unwrap()));
    assert!(quarantine.contains(POD));
    assert!(!quarantine.contains(ObjectId { generation: 2, ..POD }));
    assert!(!quarantine.contains(ObjectId { uid: "u2", ..POD }));
    quarantine.close();
    assert!(host.start().contains(POD));
    std::fs::remove_file(host.dir.path().join(HISTORY_FILE)).unwrap();
    assert!(!host.start().contains(POD));
}

#[test]
fn work_finished_before_crash_is_not_quarantined() {
    let host = TestHost::new();
    let quarantine = host.crash_loop(|it| {
        it.run(POD, || ());
        std::fs::read(host.file()).unwrap()
    });
    assert_eq!(quarantine.objects(), []);
}

#[test]
fn occasional_kills_during_work_do_not_add_up() {
    let host = TestHost::new();
    for round in 0..20 {
        let quarantine = host.start();
        assert_eq!(quarantine.objects(), []);
        if round % 4 != 0 {
            let during_work = quarantine.run(POD, || std::fs::read(host.file()).unwrap());
            std::fs::write(host.file(), during_work).unwrap();
        }
    }
}

#[test]
fn panic_before_exit_leads_to_quarantine() {
    let host = TestHost::new();
    let quarantine = host.crash_loop(|it| {
        let work = std::panic::AssertUnwindSafe(|| it.run(POD, || panic!("simulated bug")));
        assert!(std::panic::catch_unwind(work).is_err());
        std::fs::read(host.file()).unwrap()
    });
    assert!(quarantine.contains(POD));
}

#[test]
fn crash_in_work_on_another_thread_leads_to_quarantine() {
    let host = TestHost::new();
    let quarantine = host.crash_loop(|it| {
        let file = host.file();
        let work = it.run(POD, || inherit(async move { std::fs::read(file).unwrap() }));
        host.runtime.block_on(work).unwrap()
    });
    assert!(quarantine.contains(POD));
}

#[test]
fn nothing_is_written_after_a_clean_stop() {
    let host = TestHost::new();
    host.start().close();
    let file = host.start().run(POD, || std::fs::read(host.file()).unwrap());
    assert!(file.iter().all(|byte| *byte == 0));
}
