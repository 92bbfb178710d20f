//! Loads the admission webhooks and policies that `--admission-control-config-file` names, and reloads them when their
//! files change.
//!
//! Each plugin's directory is replaced as a whole. If it is invalid, the plugin keeps its previous objects.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use kactor_api::{
    AdmissionControlConfig, Api, ManifestPlugin, StaticManifests, StaticManifestsBuilder,
};
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskResult, TaskSpec};
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;
use parking_lot::Mutex;
use ring::digest;

pub const ADMISSION_FILES: &str = "admission-files";
const TASK: TaskSpec =
    TaskSpec::new(ADMISSION_FILES, Executor::Blocking, "reloads the static admission manifests")
        .with_start_delay(CHECK_INTERVAL);
const FLAG: &str = "--admission-control-config-file";
const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];
const ENTRIES_MAX: usize = 2000;
const DIRECTORY_BYTES_MAX: usize = 8 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The text of a directory's manifests, by path.
type Files = BTreeMap<PathBuf, String>;

/// The state of this host's static manifests. Clones share it.
#[derive(Clone, Default)]
pub struct AdmissionFiles(Arc<Mutex<BTreeMap<ManifestPlugin, DirectoryStatus>>>);

#[derive(Clone)]
struct DirectoryStatus {
    /// The hash of the files that are in force.
    hash: String,
    /// Why the current files are not in force.
    problem: Option<String>,
}

struct ManifestDirectory {
    plugin: ManifestPlugin,
    path: PathBuf,
    status: DirectoryStatus,
    /// The result of the previous check: the hash of the files, or why they could not be read.
    last_seen: Result<String, String>,
    /// Whether `last_seen` has been loaded or reported.
    is_handled: bool,
}

/// Checks the configuration and all its manifests.
pub(super) fn validate(file: &Path) -> anyhow::Result<()> {
    load(file).map(drop)
}

impl AdmissionFiles {
    /// Puts the manifests in force before it returns, and then keeps them current.
    pub fn start(api: &Api, file: Option<&Path>) -> anyhow::Result<Self> {
        let (shared, mut directories) = (Self::default(), Vec::new());
        for (directory, manifests) in file.map(load).transpose()?.unwrap_or_default() {
            api.set_static_manifests(manifests);
            shared.record(&directory);
            directories.push(directory);
        }
        if !directories.is_empty() {
            // Shared across restarts, because it says which manifests are in force.
            let directories = Arc::new(Mutex::new(directories));
            let (env, files, api) = (api.env(), shared.clone(), api.clone());
            env.start_task_fn(TASK, async move || files.reload(&api, &mut directories.lock()));
        }
        Ok(shared)
    }

    fn reload(&self, api: &Api, directories: &mut [ManifestDirectory]) -> TaskResult {
        for directory in directories.iter_mut() {
            if let Some(Ok(manifests)) = directory.check(read_files(&directory.path)) {
                api.set_static_manifests(manifests);
                let (plugin, hash) = (directory.plugin.name(), directory.status.hash.as_str());
                tracing::info!(plugin, hash, "reloaded the static admission manifests");
                self.record(directory);
            }
        }
        for directory in directories.iter() {
            report::show(directory.plugin.name(), directory.status.hash.as_str());
        }
        let problems: Vec<_> =
            directories.iter().filter_map(|it| it.status.problem.clone()).collect();
        if problems.is_empty() {
            return Ok(Next::After(CHECK_INTERVAL));
        }
        Err(TaskError::several(problems).retry_after(CHECK_INTERVAL))
    }

    fn record(&self, directory: &ManifestDirectory) {
        self.0.lock().insert(directory.plugin, directory.status.clone());
    }

    /// Identifies the manifests that are in force, for comparison with other hosts. `None` without a directory.
    pub fn fingerprint(&self) -> Option<String> {
        let statuses = self.0.lock();
        let parts: Vec<String> = statuses
            .iter()
            .map(|(plugin, it)| format!("{} {}", plugin.name(), &it.hash[..12]))
            .collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

impl ManifestDirectory {
    fn open(plugin: ManifestPlugin, path: PathBuf) -> anyhow::Result<(Self, StaticManifests)> {
        let files = read_files(&path)?;
        let (manifests, hash) = (compile(plugin, &files)?, hash_files(&files));
        let status = DirectoryStatus { hash: hash.clone(), problem: None };
        Ok((Self { plugin, path, status, last_seen: Ok(hash), is_handled: true }, manifests))
    }

    /// Returns the new manifests, or why there are none, once two checks in a row have seen the same change. A file
    /// that is being rewritten is briefly empty or absent, and loading that state would switch its rules off.
    fn check(&mut self, files: anyhow::Result<Files>) -> Option<Result<StaticManifests, String>> {
        let seen = files.as_ref().map(hash_files).map_err(|it| format!("{it:#}"));
        if seen != self.last_seen {
            (self.last_seen, self.is_handled) = (seen, false);
            return None;
        }
        if std::mem::replace(&mut self.is_handled, true) {
            return None;
        }
        let plugin = self.plugin.name();
        match files.and_then(|it| Ok((compile(self.plugin, &it)?, hash_files(&it)))) {
            Ok((manifests, hash)) => {
                self.status = DirectoryStatus { hash, problem: None };
                Some(Ok(manifests))
            }
            Err(error) => {
                let problem = format!(
                    "failed to reload the manifests of {plugin}: {error:#}; the previous ones stay in force, but \
                     this host will not start again until the files are corrected"
                );
                self.status.problem = Some(problem.clone());
                Some(Err(problem))
            }
        }
    }
}

/// An error names the flag, the file, the line and the cause.
pub(super) fn read_config(file: &Path) -> anyhow::Result<AdmissionControlConfig> {
    let text = text_file::read(file).map_err(|error| anyhow!("{FLAG}: {error}"))?;
    let base = file.parent().unwrap_or(file);
    let read = |path: &str| text_file::read(&base.join(path)).map_err(std::io::Error::other);
    AdmissionControlConfig::parse(&text, &read)
        .map_err(|error| anyhow!("{FLAG}: {}", YamlSource::new(file, &text).annotate(&error)))
}

fn load(file: &Path) -> anyhow::Result<Vec<(ManifestDirectory, StaticManifests)>> {
    let open = |(plugin, path): (ManifestPlugin, PathBuf)| {
        ManifestDirectory::open(plugin, path)
            .map_err(|error| anyhow!("{FLAG}: {}: {error:#}", plugin.name()))
    };
    read_config(file)?.manifest_dirs.into_iter().map(open).collect()
}

/// As in Kubernetes, subdirectories and files with other extensions are skipped.
fn read_files(dir: &Path) -> anyhow::Result<Files> {
    let read_error = |path: &Path| format!("failed to read {}", path.display());
    let (mut files, mut n_bytes) = (Files::new(), 0);
    for (index, entry) in std::fs::read_dir(dir).with_context(|| read_error(dir))?.enumerate() {
        ensure!(index < ENTRIES_MAX, "{} has more than {ENTRIES_MAX} entries", dir.display());
        let path = entry.with_context(|| read_error(dir))?.path();
        let name = path.to_string_lossy().to_ascii_lowercase();
        if !EXTENSIONS.iter().any(|it| name.ends_with(it)) {
            continue;
        }
        let metadata = std::fs::metadata(&path).with_context(|| read_error(&path))?;
        if metadata.is_dir() {
            continue;
        }
        // Reading a pipe would block.
        ensure!(metadata.is_file(), "{} is not a regular file", path.display());
        let text = text_file::read(&path).map_err(anyhow::Error::msg)?;
        n_bytes += text.len();
        ensure!(
            n_bytes <= DIRECTORY_BYTES_MAX,
            "the manifests in {} exceed {} MiB",
            dir.display(),
            DIRECTORY_BYTES_MAX >> 20
        );
        files.insert(path, text);
    }
    Ok(files)
}

/// Hashes only the text, so that hosts with the same manifests in other encodings agree.
fn hash_files(files: &Files) -> String {
    let mut context = digest::Context::new(&digest::SHA256);
    for text in files.values() {
        context.update(text.as_bytes());
        context.update(&[0]);
    }
    hex::encode(context.finish())
}

fn compile(plugin: ManifestPlugin, files: &Files) -> anyhow::Result<StaticManifests> {
    let mut builder = StaticManifestsBuilder::new(plugin);
    for (path, text) in files {
        let name = path.display().to_string();
        let documents = kactor_api::yaml::parse_file(text, path)?;
        StaticManifestsBuilder::check_text(text).map_err(|error| anyhow!("{name}: {error}"))?;
        for (document, value) in documents.iter().enumerate() {
            let source = YamlSource { path, text, document };
            builder.add(&name, value).map_err(|error| anyhow!("{}", source.annotate(&error)))?;
        }
    }
    Ok(builder.build()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "apiVersion: admissionregistration.k8s.io/v1\nkind: ValidatingWebhookConfiguration\n\
                         metadata:\n  name: a.static.k8s.io\n";

    #[test]
    fn reloads_only_valid_changes_that_last() {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("a.YAML");
        std::fs::write(&file, VALID).unwrap();
        std::fs::write(temp.path().join("notes.txt"), "not: [yaml").unwrap();
        std::fs::create_dir(temp.path().join("old.yaml")).unwrap();
        let opened =
            ManifestDirectory::open(ManifestPlugin::ValidatingWebhook, temp.path().to_owned());
        let mut directory = opened.unwrap().0;
        let (invalid, renamed) =
            (VALID.replace(".static", ""), VALID.replace("a.static", "b.static"));
        let bad_name = Some("a.YAML: line 4: metadata.name: Invalid value");
        for (step, (text, is_loaded, problem)) in [
            (VALID, false, None),
            ("", false, None),
            (invalid.as_str(), false, None),
            (invalid.as_str(), false, bad_name),
            (renamed.as_str(), false, bad_name),
            (renamed.as_str(), true, None),
            (renamed.as_str(), false, None),
        ]
        .into_iter()
        .enumerate()
        {
            std::fs::write(&file, text).unwrap();
            let result = directory.check(read_files(temp.path()));
            assert_eq!(result.is_some_and(|it| it.is_ok()), is_loaded, "step {step}");
            let actual = directory.status.problem.clone().unwrap_or_default();
            assert_eq!(actual.is_empty(), problem.is_none(), "step {step}: {actual}");
            assert!(actual.contains(problem.unwrap_or_default()), "step {step}: {actual}");
        }

        // A directory that has disappeared is not an empty one.
        temp.close().unwrap();
        assert!(directory.check(read_files(&directory.path)).is_none());
        assert!(matches!(directory.check(read_files(&directory.path)), Some(Err(_))));
        assert!(directory.status.problem.unwrap().contains("failed to read"));
    }
}
