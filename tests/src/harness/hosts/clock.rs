//! A per-host wall clock that a test can shift. It uses libfaketime and never changes the machine's clock.

use std::path::{Path, PathBuf};

pub struct FakeClock {
    file: PathBuf,
    library: PathBuf,
}

impl FakeClock {
    /// # Panics
    /// If libfaketime is not installed.
    #[track_caller]
    pub fn new(file: PathBuf) -> Self {
        let clock = Self { file, library: find_libfaketime().expect("libfaketime is installed") };
        clock.set_offset(0);
        clock
    }

    /// Sets the offset from real time. Takes effect within a second.
    pub fn set_offset(&self, seconds: i64) {
        // Replace the file atomically, because libfaketime falls back to real time if it finds the file empty.
        let next = self.file.with_extension("next");
        std::fs::write(&next, format!("{seconds:+}\n")).expect("the clock's file is writable");
        std::fs::rename(next, &self.file).expect("the clock's file can be replaced");
    }

    pub fn env_vars(&self) -> Vec<(String, String)> {
        let path = |it: &Path| it.display().to_string();
        let variables = [
            ("LD_PRELOAD", path(&self.library)),
            ("FAKETIME_TIMESTAMP_FILE", path(&self.file)),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            // Only the wall clock jumps; monotonic timers are unaffected.
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        variables.map(|(name, value)| (name.to_owned(), value)).into()
    }
}

fn find_libfaketime() -> Option<PathBuf> {
    let dirs = std::fs::read_dir("/usr/lib").ok()?.flatten();
    let mut candidates = dirs.map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
    candidates.find(|it| it.is_file())
}
