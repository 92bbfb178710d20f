//! Lists and parses the files of a manifest directory. All functions block.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use kactor_json::Value;
use kactor_objects::meta;
use kactor_text::text_file;
use kactor_text::yaml_source::{YamlSource, document_prefixes};

const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];
/// As in k3s, `app.yaml.skip` suspends `app.yaml`.
const SKIP_SUFFIX: &str = ".skip";
/// Maximum directory depth. The limit also stops the traversal of a cycle of symlinks.
const DEPTH_MAX: usize = 8;
const ENTRIES_MAX: usize = 2000;
const FILE_BYTES_MAX: u64 = 16 << 20;
const TOTAL_BYTES_MAX: u64 = 32 << 20;
const OBJECTS_MAX: usize = 4000;

/// Changes whenever the file is written or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileFingerprint {
    inode: u64,
    len: u64,
    changed_at: (i64, i64),
}

impl FileFingerprint {
    /// For a source that numbers the versions of its files.
    pub fn of_version(version: u64) -> Self {
        Self { inode: version, len: 0, changed_at: (0, 0) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryState {
    Present(FileFingerprint),
    Skipped,
    /// A file or a subdirectory that cannot be used, with a message that names it.
    Unreadable(String),
}

/// The manifests by their path relative to the directory.
pub type Listing = BTreeMap<String, EntryState>;

/// Fails if the listing would be incomplete, because a missing file means that its objects are pruned.
pub fn list(root: &Path) -> anyhow::Result<Listing> {
    let (mut listing, mut n_entries) = (Listing::new(), 0);
    let mut directories = vec![(String::new(), 0)];
    while let Some((dir, depth)) = directories.pop() {
        let path = root.join(&dir);
        let names = match entry_names(&path) {
            Ok(names) if depth <= DEPTH_MAX => names,
            Err(error) if dir.is_empty() => {
                return Err(error).with_context(|| format!("failed to read {}", root.display()));
            }
            result => {
                let too_deep = || format!("nested more than {DEPTH_MAX} directories deep");
                let cause = result.err().map_or_else(too_deep, |it| it.to_string());
                listing.insert(dir, EntryState::Unreadable(format!("{}: {cause}", path.display())));
                continue;
            }
        };
        n_entries += names.len();
        ensure!(n_entries <= ENTRIES_MAX, "{} has more than {ENTRIES_MAX} entries", root.display());
        for name in names.iter().filter(|it| !it.starts_with('.')) {
            let relative = if dir.is_empty() { name.clone() } else { format!("{dir}/{name}") };
            let is_manifest = EXTENSIONS.iter().any(|it| name.to_ascii_lowercase().ends_with(it));
            let path = path.join(name);
            let unreadable =
                |cause: &str| EntryState::Unreadable(format!("{}: {cause}", path.display()));
            let state = match std::fs::metadata(&path) {
                _ if names.binary_search(&format!("{name}{SKIP_SUFFIX}")).is_ok() => {
                    EntryState::Skipped
                }
                // This includes a dangling symlink, which may have been a directory of manifests.
                Err(error) => unreadable(&error.to_string()),
                Ok(it) if it.is_dir() => {
                    directories.push((relative, depth + 1));
                    continue;
                }
                Ok(_) if !is_manifest => continue,
                Ok(it) if !it.is_file() => unreadable("not a regular file"),
                Ok(it) if it.len() > FILE_BYTES_MAX => {
                    unreadable(&format!("the file is larger than {} MiB", FILE_BYTES_MAX >> 20))
                }
                Ok(it) => EntryState::Present(FileFingerprint {
                    inode: it.ino(),
                    len: it.len(),
                    changed_at: (it.ctime(), it.ctime_nsec()),
                }),
            };
            listing.insert(relative, state);
        }
    }
    Ok(listing)
}

/// Returns the sorted names. Reads at most one name more than the limit, so that the caller can detect an excess.
fn entry_names(dir: &Path) -> std::io::Result<Vec<String>> {
    let entries = std::fs::read_dir(dir)?.take(ENTRIES_MAX + 1);
    let names = entries.map(|it| Ok(it?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<std::io::Result<Vec<String>>>()?;
    names.sort();
    Ok(names)
}

pub struct ManifestFile {
    /// The path relative to the directory.
    pub name: String,
    pub version: FileFingerprint,
    /// Each object follows the `line N: ` of its document. An error names the file.
    pub objects: anyhow::Result<Vec<(String, Value)>>,
}

/// Parses the files that are present. A file gets an error if it takes the total size or object count over the limit.
pub fn read(root: &Path, listing: &Listing) -> Vec<ManifestFile> {
    let (mut files, mut n_bytes, mut n_objects) = (Vec::new(), 0, 0);
    for (name, state) in listing {
        let EntryState::Present(version) = *state else { continue };
        let path = root.join(name);
        let mut read_within_limits = || {
            let limit_error = |limit: String| {
                format!("{}: the manifests exceed {limit} in total", path.display())
            };
            ensure!(
                n_bytes + version.len <= TOTAL_BYTES_MAX,
                limit_error(format!("{} MiB", TOTAL_BYTES_MAX >> 20))
            );
            // `helm template > FILE` and a full disk both leave an empty file.
            ensure!(
                version.len > 0,
                "{}: the file is empty; remove it if its objects should be deleted",
                path.display()
            );
            n_bytes += version.len;
            let objects = read_objects(&path)?;
            ensure!(
                n_objects + objects.len() <= OBJECTS_MAX,
                limit_error(format!("{OBJECTS_MAX} objects"))
            );
            n_objects += objects.len();
            Ok(objects)
        };
        files.push(ManifestFile { name: name.clone(), version, objects: read_within_limits() });
    }
    files
}

fn read_objects(path: &Path) -> anyhow::Result<Vec<(String, Value)>> {
    let text = text_file::read(path).map_err(anyhow::Error::msg)?;
    let mut objects = Vec::new();
    let documents = kactor_api::yaml::parse_file(&text, path)?.into_iter();
    for (document, (mut value, line)) in documents.zip(document_prefixes(&text)).enumerate() {
        let is_list = meta::kind(&value).ends_with("List") && value["items"].is_array();
        let items = match value.get_mut("items").filter(|_| is_list).map(Value::take) {
            Some(Value::Array(items)) => items,
            _ => vec![value],
        };
        for (index, object) in items.iter().enumerate() {
            if let Some((field, cause)) = find_invalid_field(object) {
                let field = if is_list { &format!("items[{index}].{field}") } else { field };
                let source = YamlSource { path, text: &text, document };
                bail!("{}: {field} {cause}", source.location(field));
            }
        }
        objects.extend(items.into_iter().map(|it| (line.clone(), it)));
    }
    Ok(objects)
}

/// Returns the field's path and what is wrong with it.
fn find_invalid_field(object: &Value) -> Option<(&'static str, &'static str)> {
    const MISSING: &str = "is missing or is not a string";
    let (namespace, annotations) = (&object["metadata"]["namespace"], meta::annotations(object));
    let checks = [
        (meta::api_version(object).is_empty(), "apiVersion", MISSING),
        (meta::kind(object).is_empty(), "kind", MISSING),
        (meta::name(object).is_empty(), "metadata.name", MISSING),
        (
            !namespace.is_null() && !namespace.is_string(),
            "metadata.namespace",
            "is not a string; put it in quotes",
        ),
        (
            !annotations.is_null() && !annotations.is_object(),
            "metadata.annotations",
            "is not a map",
        ),
    ];
    checks.into_iter().find_map(|(is_invalid, field, cause)| is_invalid.then_some((field, cause)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_manifests_recursively_and_survives_symlink_cycle() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        std::fs::create_dir(root.join("sub")).unwrap();
        for name in
            ["a.yaml", "a.yaml~", ".b.yaml", "README.md", "sub/c.JSON", "d.yml", "d.yml.skip"]
        {
            std::fs::write(root.join(name), "").unwrap();
        }
        let listing = list(root).unwrap();
        assert_eq!(Vec::from_iter(listing.keys()), ["a.yaml", "d.yml", "sub/c.JSON"]);
        assert_eq!(listing["d.yml"], EntryState::Skipped);
        std::os::unix::fs::symlink(".", root.join("sub/loop")).unwrap();
        assert!(format!("{:?}", list(root).unwrap()).contains("more than 8 directories deep"));
        assert!(list(&root.join("missing")).is_err());
    }

    #[test]
    fn parses_objects_or_names_the_cause() {
        const OBJECT: &str = "{apiVersion: v1, kind: Secret, metadata: {name: a}}";
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, expected) in [
            ("# nothing\n".to_owned(), Ok(0)),
            (format!("---\r{OBJECT}\r---\r---\r{OBJECT}\r"), Ok(2)),
            (format!("{{kind: List, items: [{OBJECT}, {OBJECT}]}}"), Ok(2)),
            ("text".to_owned(), Err("line 1: apiVersion is missing")),
            (OBJECT.replace("name: a", "name: 7"), Err("metadata.name is missing")),
            (OBJECT.replace("a}", "a, namespace: 7}"), Err("metadata.namespace is not a string")),
            (OBJECT.replace("a}", "a, annotations: []}"), Err("metadata.annotations is not a map")),
            ("password: hunter2\r  b: c: d\r".to_owned(), Err("line 2")),
        ] {
            std::fs::write(file.path(), &text).unwrap();
            match (read_objects(file.path()).map_err(|it| format!("{it:#}")), expected) {
                (Ok(objects), Ok(n)) => assert_eq!(objects.len(), n, "{text}"),
                (Err(error), Err(cause)) => {
                    assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
                }
                (result, _) => panic!("{text}: {result:?}"),
            }
        }
    }
}
