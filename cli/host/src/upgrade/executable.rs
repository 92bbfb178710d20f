//! Reads the architecture and checksum of a kactor binary, and finds this host's installed binary.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use kactor_data_dir::{DataDir, data_dir_id};
use ring::digest::{Context as Hasher, SHA256};

/// The running binary, even if its file has been replaced.
pub const RUNNING: &str = "/proc/self/exe";

/// The installed binary, and the file that may replace it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstallPaths {
    pub installed: PathBuf,
    /// In the same directory, so that a rename installs it, and so that the data directory may be mounted `noexec`.
    pub staged: PathBuf,
}

impl InstallPaths {
    pub fn of_this_process(dir: &DataDir) -> anyhow::Result<Self> {
        let link = std::fs::read_link(RUNNING).context("failed to locate the kactor binary")?;
        let link = link.to_str().context("the path of the kactor binary is not UTF-8")?;
        // The kernel adds this suffix once the file was replaced, for example by another kactor on this machine.
        let installed = PathBuf::from(link.strip_suffix(" (deleted)").unwrap_or(link));
        let staged = installed.with_file_name(format!(".kactor-upgrade-{}", data_dir_id(dir)));
        Ok(Self { installed, staged })
    }

    pub fn directory(&self) -> &Path {
        self.installed.parent().unwrap_or(Path::new("/"))
    }

    /// Returns a path for executing the running binary. Prefers the installed path over `/proc/self/exe`, because the
    /// process name comes from the path.
    pub fn running(&self) -> &Path {
        let inode = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
        let running = Path::new(RUNNING);
        if inode(&self.installed) == inode(running) { &self.installed } else { running }
    }
}

/// Returns the architecture of a binary as Go names it, from the first bytes of the file.
pub fn architecture(mut file: impl Read) -> anyhow::Result<&'static str> {
    let mut header = [0; 20];
    // The magic number, then 64 bits and little endian.
    if file.read_exact(&mut header).is_err() || !header.starts_with(b"\x7fELF\x02\x01") {
        bail!("the file is not a 64-bit Linux executable");
    }
    Ok(match u16::from_le_bytes([header[18], header[19]]) {
        62 => "amd64",
        183 => "arm64",
        243 => "riscv64",
        machine => {
            bail!("the binary is built for an unsupported architecture (ELF machine {machine})")
        }
    })
}

/// Returns the SHA-256 in lowercase hex.
pub fn sha256(mut file: impl Read) -> io::Result<String> {
    let (mut hasher, mut buffer) = (Hasher::new(&SHA256), vec![0; 1 << 16]);
    loop {
        match file.read(&mut buffer)? {
            0 => break,
            len => hasher.update(&buffer[..len]),
        }
    }
    Ok(hex::encode(hasher.finish()))
}

pub(super) fn open(path: &Path) -> anyhow::Result<File> {
    File::open(path).with_context(|| format!("failed to open {}", path.display()))
}
