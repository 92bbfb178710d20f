//! A test image that needs no registry: Debian's busybox-static as a `docker save` tarball.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The image's name.
pub const IMAGE: &str = "busybox:latest";
/// The binary from Debian's busybox-static package.
pub const BINARY: &str = "/bin/busybox";
/// The applets that tests use; each is a symlink to the binary.
const COMMANDS: &[&str] = &[
    "sh",
    "cat",
    "echo",
    "sleep",
    "wget",
    "httpd",
    "hostname",
    "env",
    "id",
    "true",
    "false",
    "ls",
    "mkdir",
    "tar",
    "date",
    "seq",
    "head",
    "tail",
    "grep",
    "sha256sum",
    "stty",
    "nc",
    "rm",
    "touch",
    "chown",
    "kill",
    "ps",
    "readlink",
    "wc",
    "dd",
    "mount",
    "nslookup",
    "stat",
    "yes",
    "tr",
    "test",
    "chmod",
    "find",
    "sed",
];

/// Whether the image can be built on this machine.
pub fn is_available() -> bool {
    Path::new(BINARY).exists()
}

/// Writes the tarball into `dir` and returns its path.
///
/// # Panics
/// If a file cannot be read or written.
pub fn tarball(dir: &Path) -> PathBuf {
    tarball_named(dir, IMAGE)
}

/// Like `tarball`, with a different image name.
pub fn tarball_named(dir: &Path, image: &str) -> PathBuf {
    tarball_with_command(dir, image, &["sh"])
}

/// Like `tarball_named`, with a different default command.
pub fn tarball_with_command(dir: &Path, image: &str, command: &[&str]) -> PathBuf {
    let path = dir.join("busybox.tar");
    write_image(&path, image, &json!({ "Env": ["PATH=/bin"], "Cmd": command }), &[layer()]);
    path
}

/// Writes an image in `docker save` format from its config and layers, lowest layer first.
pub fn write_image(path: &Path, image: &str, config: &Value, layers: &[Vec<u8>]) {
    let digest = |layer: &[u8]| {
        let hex: String = Sha256::digest(layer).iter().map(|it| format!("{it:02x}")).collect();
        format!("sha256:{hex}")
    };
    let digests: Vec<String> = layers.iter().map(|it| digest(it)).collect();
    let names: Vec<String> = (0..layers.len()).map(|it| format!("layer-{it}.tar")).collect();
    let config = json!({
        "architecture": "amd64", "os": "linux",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": digests },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [image], "Layers": names }]);
    let mut out = tar::Builder::new(Vec::new());
    for (name, layer) in names.iter().zip(layers) {
        append_file(&mut out, name, layer, 0o644);
    }
    append_file(&mut out, "config.json", config.to_string().as_bytes(), 0o644);
    append_file(&mut out, "manifest.json", manifest.to_string().as_bytes(), 0o644);
    let bytes = out.into_inner().expect("writing to memory cannot fail");
    std::fs::write(path, bytes).expect("the tarball can be written");
}

/// Returns the layer with the binary and its symlinks.
pub fn layer() -> Vec<u8> {
    let binary = std::fs::read(BINARY).expect("busybox-static is installed");
    let mut out = tar::Builder::new(Vec::new());
    append_file(&mut out, "bin/busybox", &binary, 0o755);
    for name in COMMANDS {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        out.append_link(&mut header, format!("bin/{name}"), "busybox").expect("a short name fits");
    }
    append_file(&mut out, "etc/passwd", b"root:x:0:0::/:/bin/sh\n", 0o644);
    append_file(&mut out, "tmp/.keep", b"", 0o666);
    out.into_inner().expect("writing to memory cannot fail")
}

/// Appends a file without owner or mtime, as some image builders do.
pub fn append_file(out: &mut tar::Builder<Vec<u8>>, path: &str, content: &[u8], mode: u32) {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(mode);
    out.append_data(&mut header, path, content).expect("writing to memory cannot fail");
}
