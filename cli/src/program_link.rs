//! Symbolic links through which kactor runs under the name of another program.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// Links each of `programs` in `dir` to this binary, unless another program is there. Returns the absolute directory.
pub fn install(dir: &Path, programs: &[&str]) -> anyhow::Result<PathBuf> {
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let dir = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
    let binary = std::env::current_exe().context("failed to find the kactor binary")?;
    let links = Vec::from_iter(programs.iter().map(|it| dir.join(it)));
    for link in &links {
        ensure!(
            link.is_symlink() || !link.exists(),
            "{} exists and is not a symbolic link; choose another directory",
            link.display()
        );
        // A link to another version of kactor, or to nothing, may be replaced.
        if let Ok(target) = link.canonicalize() {
            let name = target.file_name().unwrap_or_default().to_string_lossy();
            ensure!(
                target == binary || name.starts_with("kactor"),
                "{} is a link to {}; remove it, or choose another directory",
                link.display(),
                target.display()
            );
        }
    }
    links.iter().try_for_each(|it| replace_link(&binary, it))?;
    Ok(dir)
}

/// A correct link is left alone, because tests may be running from it.
pub fn replace_link(target: &Path, link: &Path) -> anyhow::Result<()> {
    let is_correct = || link.read_link().is_ok_and(|it| it == target);
    if is_correct() {
        return Ok(());
    }
    let _ = std::fs::remove_file(link); // If an old link remains, the next step fails.
    match std::os::unix::fs::symlink(target, link) {
        Err(_) if is_correct() => Ok(()), // Another command was faster.
        result => result.with_context(|| format!("failed to create {}", link.display())),
    }
}
