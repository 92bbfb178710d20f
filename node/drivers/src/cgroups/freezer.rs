//! The freezer of cgroup v1 and v2. A frozen cgroup includes its descendants.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use super::{error_with_path, parse_keyed_value};

const V1_FILE: &str = "freezer.state";

/// Asks the processes to stop, which they do once their writes have ended. v1 may have to be asked again.
pub fn freeze(dir: &Path) -> io::Result<()> {
    write(dir, "FROZEN", "1")
}

pub fn thaw(dir: &Path) -> io::Result<()> {
    write(dir, "THAWED", "0")
}

/// Whether no process of the cgroup runs, which also holds once it has been removed.
pub fn is_frozen(dir: &Path) -> bool {
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    read(V1_FILE).trim() == "FROZEN"
        || parse_keyed_value(&read("cgroup.events"), "frozen") == Some(1)
        || !dir.exists()
}

fn write(dir: &Path, v1: &str, v2: &str) -> io::Result<()> {
    let (name, text) =
        if dir.join(V1_FILE).exists() { (V1_FILE, v1) } else { ("cgroup.freeze", v2) };
    let path = dir.join(name);
    let file = OpenOptions::new().write(true).truncate(true).open(&path);
    match file.and_then(|mut it| it.write_all(text.as_bytes())) {
        Err(error) if dir.exists() => Err(error_with_path(&path, error)),
        _ => Ok(()),
    }
}
