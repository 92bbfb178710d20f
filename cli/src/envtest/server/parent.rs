//! Notices that the test process has died, as after a panic or a timeout, and cleans up in its place.

use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// envtest gives this prefix only to the directories that it creates, and removes when it stops.
const TEMPORARY_PREFIX: &str = "k8s_test_framework_";

/// The process that started this one.
pub struct ParentProcess {
    pid: u32,
    /// `None` unless the parent is envtest and has made the directory. Another parent may exit and leave this process
    /// running.
    temporary_dir: Option<PathBuf>,
}

impl ParentProcess {
    pub fn new(dir: &Path) -> Self {
        // Go takes an empty `TMPDIR` as unset.
        let temp_dir = Some(std::env::temp_dir()).filter(|it| !it.as_os_str().is_empty());
        let temp_dir = temp_dir.unwrap_or_else(|| "/tmp".into());
        let temporary_dir = is_made_by_envtest(dir, &temp_dir).then(|| dir.to_owned());
        Self { pid: parent_id(), temporary_dir }
    }

    /// Returns whether this process should exit. If so, its temporary directory has been removed.
    pub fn clean_up_if_dead(&self) -> bool {
        let dir = self.temporary_dir.as_ref().filter(|_| parent_id() != self.pid);
        // Nobody is left to read an error.
        dir.map(std::fs::remove_dir_all).is_some()
    }
}

/// envtest appends a random number to the prefix. A copy that a user has kept has another name or place.
fn is_made_by_envtest(dir: &Path, temp_dir: &Path) -> bool {
    let name = dir.file_name().and_then(|it| it.to_str()?.strip_prefix(TEMPORARY_PREFIX));
    dir.parent() == Some(temp_dir) && name.is_some_and(|it| it.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_what_envtest_has_made() {
        for (dir, expected) in [
            ("/tmp/k8s_test_framework_4017", true),
            ("/tmp/k8s_test_framework_4017.saved", false),
            ("/tmp/k8s_test_framework_", false),
            ("/tmp/k8s_test_framework_4017/..", false),
            ("/src/testdata/k8s_test_framework_4017", false),
            ("", false),
        ] {
            assert_eq!(is_made_by_envtest(Path::new(dir), Path::new("/tmp/")), expected, "{dir}");
        }
    }
}
