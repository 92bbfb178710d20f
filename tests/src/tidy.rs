//! Reads the workspace for the architecture tests: crates, dependencies and sources.
//!
//! The architecture rules forbid certain dependencies and APIs; `tests/tests/tidy.rs` fails when one of them appears.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use serde_json::Value;

pub mod imports;

/// A crate of this workspace.
pub struct WorkspaceMember {
    pub name: String,
    /// Relative to the workspace's root, `/`-separated.
    pub dir: String,
    /// The names of its normal dependencies (not dev-dependencies).
    pub dependencies: Vec<String>,
    /// The names of its dependencies of every kind.
    pub all_dependencies: Vec<String>,
    /// The root files of its library and binaries, relative to the workspace's root.
    pub crate_roots: Vec<String>,
}

/// A tracked Rust source file.
pub struct SourceFile {
    /// Relative to the workspace's root.
    pub path: String,
    pub text: String,
}

impl SourceFile {
    /// The lines outside `#[cfg(test)] mod … { … }` blocks at a file's end, numbered from 1.
    pub fn production_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        let is_test_file = self.path.contains("/tests/")
            || self.path.contains("/benches/")
            || self.path.ends_with("/tests.rs");
        self.text
            .lines()
            .enumerate()
            .take_while(|(_, line)| line.trim() != "#[cfg(test)]")
            .filter(move |_| !is_test_file)
            .map(|(index, line)| (index + 1, line))
    }
}

/// Returns the workspace's root directory.
pub fn root() -> PathBuf {
    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest_dir.parent().expect("tests/ is in the workspace root").to_path_buf()
}

/// Returns `cargo metadata` for the locked workspace.
///
/// # Panics
/// If cargo cannot be run.
pub fn metadata() -> &'static Value {
    static METADATA: OnceLock<Value> = OnceLock::new();
    METADATA.get_or_init(read_metadata)
}

fn read_metadata() -> Value {
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let output = Command::new(cargo)
        .args(["metadata", "--format-version", "1", "--locked", "--offline"])
        // Dependencies for other platforms may not have been downloaded.
        .args(["--filter-platform", &platform])
        .current_dir(root())
        .output()
        .expect("cargo metadata starts");
    assert!(
        output.status.success(),
        "cargo metadata failed:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON")
}

/// Returns the workspace's crates with their dependencies.
pub fn members(metadata: &Value) -> Vec<WorkspaceMember> {
    let root = root();
    let ids: Vec<&str> = strings(&metadata["workspace_members"]);
    let mut members: Vec<WorkspaceMember> = array(&metadata["packages"])
        .iter()
        .filter(|it| ids.contains(&it["id"].as_str().unwrap_or_default()))
        .map(|it| member(it, &root))
        .collect();
    members.sort_by(|a, b| a.dir.cmp(&b.dir));
    members
}

fn member(package: &Value, root: &Path) -> WorkspaceMember {
    let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
    let dir = manifest.parent().and_then(|it| it.strip_prefix(root).ok());
    WorkspaceMember {
        name: package["name"].as_str().unwrap_or_default().to_owned(),
        dir: dir.map(|it| it.display().to_string()).unwrap_or_default(),
        dependencies: array(&package["dependencies"])
            .iter()
            .filter(|it| it["kind"].is_null())
            .filter_map(|it| it["name"].as_str().map(str::to_owned))
            .collect(),
        all_dependencies: array(&package["dependencies"])
            .iter()
            .filter_map(|it| it["name"].as_str().map(str::to_owned))
            .collect(),
        crate_roots: array(&package["targets"])
            .iter()
            .filter(|it| matches!(it["kind"][0].as_str(), Some("lib" | "bin" | "proc-macro")))
            .filter_map(|it| Path::new(it["src_path"].as_str()?).strip_prefix(root).ok())
            .map(|it| it.display().to_string())
            .collect(),
    }
}

/// Returns the license expression of each package, keyed by name and version.
pub fn licenses(metadata: &Value) -> BTreeMap<String, String> {
    array(&metadata["packages"])
        .iter()
        .map(|it| {
            let name = it["name"].as_str().unwrap_or_default();
            let version = it["version"].as_str().unwrap_or_default();
            let license = it["license"].as_str().unwrap_or("none");
            (format!("{name} {version}"), license.to_owned())
        })
        .collect()
}

/// Every Rust file that git tracks or would track.
pub fn sources() -> Vec<SourceFile> {
    files(&["*.rs"])
}

/// Every file that git tracks or would track and that matches one of the patterns.
pub fn files(patterns: &[&str]) -> Vec<SourceFile> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard", "--"])
        .args(patterns)
        .current_dir(root())
        .output()
        .expect("git ls-files starts");
    let listing = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut files: Vec<SourceFile> = listing
        .lines()
        .filter_map(|path| {
            let text = std::fs::read_to_string(root().join(path)).ok()?;
            Some(SourceFile { path: path.to_owned(), text })
        })
        .collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(!files.is_empty(), "git lists no file for {patterns:?}");
    files
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn strings(value: &Value) -> Vec<&str> {
    array(value).iter().filter_map(Value::as_str).collect()
}
