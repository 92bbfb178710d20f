//! The demo image. It consists of the kactor binary and its shared libraries, so it needs neither a registry nor a
//! binary in git.
//!
//! It is imported with `Driver::import_images` like any other tarball, so it works with every container runtime. A
//! label holds a fingerprint of its files; while that matches, `up --demo` reuses the image.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_drivers::ImageConfig;
use kactor_drivers::driver::Driver;
use kactor_images::build::{self, EntryContent, ImageEntry};

/// Must match the image in `cli/examples/hello.yaml`.
pub const NAME: &str = "localhost/kactor/hello:1";
const FINGERPRINT_LABEL: &str = "kactor.io/made-of";
/// Libraries that older C libraries load with dlopen for host lookups. They are not listed in the ELF headers.
const DLOPEN_LIBRARIES: [&str; 3] = ["libnss_dns.so.2", "libnss_files.so.2", "libresolv.so.2"];

/// Whether the image already existed or had to be built.
pub enum EnsureOutcome {
    Existing,
    Built { size_bytes: u64 },
}

/// Builds the image unless it is up to date. Blocks while the binary is being copied.
pub async fn ensure(runtime: &dyn Driver, scratch_dir: &Path) -> anyhow::Result<EnsureOutcome> {
    // Use /proc/self/exe, because the binary's path may have been replaced since it started.
    let entries = entries(Path::new("/proc/self/exe"))?;
    let files_hash = fingerprint(&entries)?;
    if let Some(image) = runtime.image(NAME).await?
        && image.config.labels.get(FINGERPRINT_LABEL) == Some(&files_hash)
    {
        return Ok(EnsureOutcome::Existing);
    }
    std::fs::create_dir_all(scratch_dir)
        .with_context(|| format!("failed to create {}", scratch_dir.display()))?;
    let tarball = scratch_dir.join("hello.tar");
    let imported = async {
        build::tarball_from_files(&tarball, NAME, &entries, &config(files_hash))?;
        anyhow::Ok(runtime.import_images(&tarball).await?)
    };
    let imported = imported.await;
    let _ = std::fs::remove_file(&tarball); // The tarball is no longer needed, whether or not the import succeeded.
    let image =
        imported?.pop().context("the container runtime imported no image from the tarball")?;
    Ok(EnsureOutcome::Built { size_bytes: image.size_bytes })
}

fn config(files_hash: String) -> ImageConfig {
    ImageConfig {
        entrypoint: vec!["/bin/kactor".to_owned(), "demo-server".to_owned()],
        env: vec!["PATH=/bin".to_owned()],
        user: "65534:65534".to_owned(),
        labels: BTreeMap::from([(FINGERPRINT_LABEL.to_owned(), files_hash)]),
        ..ImageConfig::default()
    }
}

fn entries(binary: &Path) -> anyhow::Result<Vec<ImageEntry>> {
    let mut entries = build::binary_entries(binary, "kactor")?;
    let dirs: Vec<PathBuf> = entries
        .iter()
        .filter(|it| it.path.contains("/libc.so"))
        .filter_map(|it| Path::new(&it.path).parent().map(Path::to_owned))
        .collect();
    for path in dirs.iter().flat_map(|it| DLOPEN_LIBRARIES.map(|name| it.join(name))) {
        let path_text = path.display().to_string();
        if path.is_file() && entries.iter().all(|it| it.path != path_text) {
            entries.push(ImageEntry {
                path: path_text,
                content: EntryContent::File(path),
                mode: 0o755,
            });
        }
    }
    let passwd = b"nobody:x:65534:65534:nobody:/:/bin/kactor\n".to_vec();
    entries.push(ImageEntry {
        path: "/etc/passwd".to_owned(),
        content: EntryContent::Bytes(passwd),
        mode: 0o644,
    });
    Ok(entries)
}

/// Hashes the names, sizes and modification times of the files. Hashing their content would mean reading about 100 MB.
fn fingerprint(entries: &[ImageEntry]) -> anyhow::Result<String> {
    let mut lines = Vec::new();
    for entry in entries {
        let version = match &entry.content {
            EntryContent::File(from) | EntryContent::FilePrefix(from, _) => {
                let metadata = from
                    .metadata()
                    .with_context(|| format!("failed to stat {}", from.display()))?;
                format!("{}:{}.{:09}", metadata.len(), metadata.mtime(), metadata.mtime_nsec())
            }
            other => format!("{other:?}"),
        };
        lines.push(format!("{} {version}", entry.path));
    }
    Ok(kactor_images::Digest::of(lines.join("\n").as_bytes()).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_refers_to_built_image() {
        assert!(super::super::MANIFEST.contains(&format!("image: {NAME}\n")));
    }

    #[test]
    fn image_includes_libc_and_fingerprint_tracks_binary() {
        let temp = tempfile::tempdir().unwrap();
        let binary = temp.path().join("program");
        std::fs::copy(std::env::current_exe().unwrap(), &binary).unwrap();
        let before = entries(&binary).unwrap();
        assert_eq!(before[0].path, "/bin/kactor");
        assert!(before.iter().any(|it| it.path.contains("libc.so")));
        let first = fingerprint(&before).unwrap();
        assert_eq!(first, fingerprint(&entries(&binary).unwrap()).unwrap());
        let later = std::time::UNIX_EPOCH + std::time::Duration::from_secs(7);
        let file = std::fs::File::options().write(true).open(&binary).unwrap();
        file.set_modified(later).unwrap();
        assert_ne!(first, fingerprint(&entries(&binary).unwrap()).unwrap());
    }
}
