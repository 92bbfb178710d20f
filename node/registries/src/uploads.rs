//! Tarballs that `kactor image import` sends from another machine. They come in parts, because requests are limited.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_data_dir::DataDir;
use kactor_runtime::env::Env;

/// A new upload removes the oldest ones beyond this number, which their clients have usually abandoned.
const UPLOADS_MAX: usize = 4;

pub fn path(dir: &DataDir, id: u64) -> PathBuf {
    dir.root().join(format!("scratch/uploads/{id:016x}.tar"))
}

/// Blocks. A failure discards the upload.
pub fn append(env: &Env, path: &Path, offset: u64, content: &str) -> anyhow::Result<()> {
    let result = try_append(env, path, offset, content);
    if result.is_err() {
        let _ = fs::remove_file(path); // It may not exist.
    }
    result.context("failed to store the uploaded tarball")
}

fn try_append(env: &Env, path: &Path, offset: u64, content: &str) -> anyhow::Result<()> {
    let dir = path.parent().expect("an upload is in a directory");
    if offset == 0 {
        fs::create_dir_all(dir)?;
        let modified = |it: fs::DirEntry| Some((it.metadata().ok()?.modified().ok()?, it.path()));
        let mut others: Vec<_> = fs::read_dir(dir)?.flatten().filter_map(modified).collect();
        others.sort();
        for (_, oldest) in others.iter().rev().skip(UPLOADS_MAX - 1) {
            let _ = fs::remove_file(oldest); // Its import may just have ended.
        }
    }
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    ensure!(file.metadata()?.len() == offset, "an earlier part is missing; import it again");
    // The import needs as much space again.
    let needed_bytes = kactor_disk_budget::HOST_FILES_BYTES + offset;
    ensure!(env.disk.free_bytes(dir)? > needed_bytes, "this host's disk is nearly full");
    Ok(file.write_all(&STANDARD.decode(content)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_parts_rejects_gaps_and_keeps_few_uploads() {
        let (temp, env) = (tempfile::tempdir().unwrap(), Env::host());
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let first = path(&dir, 1);
        append(&env, &first, 0, &STANDARD.encode("ab")).unwrap();
        append(&env, &first, 2, &STANDARD.encode("c")).unwrap();
        assert_eq!(fs::read(&first).unwrap(), b"abc");
        assert!(append(&env, &first, 9, "").is_err() && !first.exists());
        (0..9).for_each(|id| append(&env, &path(&dir, id), 0, "").unwrap());
        assert_eq!(first.parent().unwrap().read_dir().unwrap().count(), UPLOADS_MAX);
    }
}
