//! The demo image: the program of `kactor_demo` and the shared libraries that it needs from this machine.
//!
//! It is imported with `Driver::import_images` like any other tarball, so it works with every container runtime. A
//! label holds a fingerprint of its files; while that matches, `up --demo` reuses the image.

use std::collections::BTreeMap;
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

/// Builds the image unless it is up to date. Blocks while it writes the files.
pub async fn ensure(runtime: &dyn Driver, scratch_dir: &Path) -> anyhow::Result<EnsureOutcome> {
    std::fs::create_dir_all(scratch_dir)
        .with_context(|| format!("failed to create {}", scratch_dir.display()))?;
    let (program, tarball) = (scratch_dir.join("hello"), scratch_dir.join("hello.tar"));
    let outcome = import(runtime, &program, &tarball).await;
    for file in [program, tarball] {
        let _ = std::fs::remove_file(file); // It may not have been written.
    }
    outcome
}

async fn import(
    runtime: &dyn Driver,
    program: &Path,
    tarball: &Path,
) -> anyhow::Result<EnsureOutcome> {
    std::fs::write(program, kactor_demo::PROGRAM)
        .with_context(|| format!("failed to write {}", program.display()))?;
    let entries = entries(program)?;
    let files_hash = fingerprint(&entries)?;
    if let Some(image) = runtime.image(NAME).await?
        && image.config.labels.get(FINGERPRINT_LABEL) == Some(&files_hash)
    {
        return Ok(EnsureOutcome::Existing);
    }
    build::tarball_from_files(tarball, NAME, &entries, &config(files_hash))?;
    let image = runtime.import_images(tarball).await?.pop();
    let image = image.context("the container runtime imported no image from the tarball")?;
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

/// Hashes the names and contents of the files.
fn fingerprint(entries: &[ImageEntry]) -> anyhow::Result<String> {
    let mut lines = Vec::new();
    for entry in entries {
        let version = match &entry.content {
            EntryContent::File(from) | EntryContent::FilePrefix(from, _) => {
                let content = std::fs::read(from)
                    .with_context(|| format!("failed to read {}", from.display()))?;
                kactor_images::Digest::of(&content).to_string()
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
        assert!(kactor_demo::PROGRAM.len() < 2 << 20, "{} bytes", kactor_demo::PROGRAM.len());
        std::fs::write(&binary, kactor_demo::PROGRAM).unwrap();
        let before = entries(&binary).unwrap();
        assert_eq!(before[0].path, "/bin/kactor");
        assert!(before.iter().any(|it| it.path.contains("libc.so")));
        let first = fingerprint(&before).unwrap();
        assert_eq!(first, fingerprint(&entries(&binary).unwrap()).unwrap());
        std::fs::write(&binary, [kactor_demo::PROGRAM, b"changed"].concat()).unwrap();
        assert_ne!(first, fingerprint(&entries(&binary).unwrap()).unwrap());
    }
}
