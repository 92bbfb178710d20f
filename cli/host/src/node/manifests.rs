//! `up --pod-manifest-path`: reads static pod manifests from a directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_agent::ports::{ManifestFiles, StaticPodSource};
use kactor_json::Value;
use kactor_text::text_file;
use kactor_text::yaml_source::{YamlSource, document_prefixes};

/// A directory of static pod manifests. The files are reread on every call.
pub struct ManifestDir(pub PathBuf);

/// Checks that the directory exists and is readable.
pub fn check(dir: &Path) -> anyhow::Result<()> {
    let listed = std::fs::read_dir(dir).map(drop);
    listed.with_context(|| format!("--pod-manifest-path {}", dir.display()))
}

impl StaticPodSource for ManifestDir {
    fn read(&self) -> ManifestFiles {
        let mut out = ManifestFiles::default();
        let files = match manifest_files(&self.0) {
            Ok(files) => files,
            Err(error) => {
                out.errors.push(format!("{}: {error}", self.0.display()));
                return out;
            }
        };
        let mut names = BTreeSet::new();
        for file in files {
            let pods = read_pods(&file).unwrap_or_else(|error| {
                out.errors.push(error);
                Vec::new()
            });
            for (pod, line) in pods {
                let prefix = format!("{}: {line}", file.display());
                let field = |name: &str| pod["metadata"][name].as_str().unwrap_or("default");
                let name = format!("{}/{}", field("namespace"), field("name"));
                if !names.insert(name.clone()) {
                    out.errors.push(format!(
                        "{prefix}pod {name} is defined twice; using the first definition"
                    ));
                }
                out.pods.push(pod);
                out.error_prefixes.push(prefix);
            }
        }
        out
    }
}

/// Returns the sorted files, without hidden files and editor backups.
fn manifest_files(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut out = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !name.starts_with('.') && !name.ends_with('~') && path.is_file() {
            out.push(path);
        }
    }
    out.sort();
    Ok(out)
}

/// Returns each pod with the `line N: ` of its document.
fn read_pods(file: &Path) -> Result<Vec<(Value, String)>, String> {
    let text = text_file::read(file)?;
    let documents = kactor_api::yaml::parse_file(&text, file).map_err(|it| it.to_string())?;
    for (document, it) in documents.iter().enumerate() {
        let source = YamlSource { path: file, text: &text, document };
        if (it["apiVersion"].as_str(), it["kind"].as_str()) != (Some("v1"), Some("Pod")) {
            let kind = it["kind"].as_str().unwrap_or("document without a kind");
            let location = source.location(if kind == "Pod" { "apiVersion" } else { "kind" });
            return Err(format!("{location}: expected a v1 Pod, found a {kind}"));
        }
        if it["metadata"]["name"].as_str().is_none_or(str::is_empty) {
            return Err(format!("{}: metadata.name is required", source.location("metadata.name")));
        }
    }
    Ok(documents.into_iter().zip(document_prefixes(&text)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str) -> String {
        format!("apiVersion: v1\nkind: Pod\nmetadata:\n  name: {name}\nspec: {{}}\n")
    }

    #[test]
    fn reads_pods_and_reports_invalid_files() {
        let temp = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(temp.path().join(name), text).unwrap();
        std::fs::create_dir(temp.path().join("subdirectory")).unwrap();
        let two_pods = format!("\u{feff}# two\n---\n{}---\n{}", pod("one"), pod("two"));
        write("a.yaml", &two_pods.replace('\n', "\r"));
        write("b.json", r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"three"}}"#);
        write("c.yaml", "# comment only\n");
        write(".a.yaml.swp", "\u{0}");
        write("a.yaml~", &pod("old"));
        let dir = ManifestDir(temp.path().to_owned());
        let files = dir.read();
        let names = files.pods.iter().map(|it| it["metadata"]["name"].as_str().unwrap());
        assert_eq!(names.collect::<Vec<_>>(), ["one", "two", "three"]);
        assert!(files.errors.is_empty(), "{:?}", files.errors);
        for (text, cause) in [
            ("kind: [", "d.yaml: "),
            (
                "apiVersion: apps/v1\nkind: Deployment\n",
                "d.yaml: line 2: expected a v1 Pod, found a Deployment",
            ),
            ("apiVersion: v1\nkind: Pod\n", "d.yaml: line 1: metadata.name is required"),
            (&*pod("one"), "d.yaml: line 1: pod default/one is defined twice"),
        ] {
            write("d.yaml", text);
            let errors = dir.read().errors;
            assert!(errors.len() == 1 && errors[0].contains(cause), "{errors:?}");
        }
        assert!(check(temp.path()).is_ok());
        let error = check(&temp.path().join("none")).unwrap_err().to_string();
        assert!(error.starts_with("--pod-manifest-path"), "{error}");
    }
}
