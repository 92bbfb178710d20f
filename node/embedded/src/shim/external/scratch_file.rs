//! A file that one command of an installed runtime reads or writes. Several commands can run at once.

use std::path::{Path, PathBuf};

/// A unique path in the pod's run directory. The file is removed on drop.
pub struct ScratchFile(PathBuf);

impl ScratchFile {
    pub fn new(run_dir: &Path, number: u64, name: &str) -> Self {
        Self(run_dir.join(format!("{number}.{name}")))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// A short path for a socket, because the directory's own may exceed the limit of a socket address. The run
    /// directory is the shim's working directory.
    pub fn socket_path(&self) -> PathBuf {
        let name = self.0.file_name().expect("a scratch file has a name");
        Path::new(&format!("/proc/{}/cwd", std::process::id())).join(name)
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0); // The command may not have created it.
    }
}
