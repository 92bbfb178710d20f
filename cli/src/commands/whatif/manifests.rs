//! Reads the objects from the files, directories and stdin that `-f` names, as kubectl does.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use kactor_control::what_if::OBJECTS_MAX;
use kactor_json::Value;
use kactor_model::meta;
use kactor_text::text_file;
use kactor_text::yaml_source::document_prefixes;

/// The files that are read from a directory.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

/// An object, and the `FILE: line N: ` of its document.
type LocatedObject = (Value, String);

pub(super) fn read(paths: &[PathBuf], is_recursive: bool) -> anyhow::Result<Vec<LocatedObject>> {
    let mut objects = Vec::new();
    for path in paths {
        let is_url =
            ["http://", "https://"].iter().any(|it| path.to_string_lossy().starts_with(it));
        ensure!(!is_url, "whatif does not download manifests; use `curl URL | kactor whatif -f -`");
        match path.is_dir() && path != Path::new("-") {
            true => read_directory(path, is_recursive, &mut objects)?,
            false => read_file(path, &mut objects)?,
        }
    }
    ensure!(
        !objects.is_empty(),
        "found no objects; in a directory, only *.json, *.yaml and *.yml are read, and subdirectories need -R"
    );
    Ok(objects)
}

/// Reads the entries in the order of their names. Symlinks to directories are not followed.
fn read_directory(
    dir: &Path,
    is_recursive: bool,
    objects: &mut Vec<LocatedObject>,
) -> anyhow::Result<()> {
    let entries = std::fs::read_dir(dir).and_then(|it| it.collect::<Result<Vec<_>, _>>());
    let mut entries = entries.with_context(|| format!("failed to read {}", dir.display()))?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        if entry.file_type().is_ok_and(|it| it.is_dir()) {
            if is_recursive {
                read_directory(&path, is_recursive, objects)?;
            }
        } else if path.extension().is_some_and(|it| EXTENSIONS.iter().any(|known| it == *known)) {
            read_file(&path, objects)?;
        }
    }
    Ok(())
}

fn read_file(path: &Path, objects: &mut Vec<LocatedObject>) -> anyhow::Result<()> {
    let (text, path) = match path == Path::new("-") {
        true => (text_file::read_from(std::io::stdin(), "stdin".as_ref()), "stdin".as_ref()),
        false => (text_file::read(path), path),
    };
    objects.extend(parse(&text.map_err(|it| anyhow::anyhow!("failed to read {it}"))?, path)?);
    ensure!(objects.len() <= OBJECTS_MAX, "the manifests have more than {OBJECTS_MAX} objects");
    Ok(())
}

fn parse(text: &str, path: &Path) -> anyhow::Result<Vec<LocatedObject>> {
    // A sequence of JSON objects, as `jq` prints it, is not valid YAML.
    let json = text.trim_start().starts_with('{').then(|| {
        serde_json::Deserializer::from_str(text).into_iter().collect::<Result<Vec<Value>, _>>()
    });
    let documents = match json {
        Some(Ok(documents)) => documents,
        _ => kactor_api::yaml::parse_file(text, path)?,
    };
    let mut objects = Vec::new();
    for (document, (value, line)) in documents.into_iter().zip(document_prefixes(text)).enumerate()
    {
        let (prefix, mut items) = (format!("{}: {line}", path.display()), Vec::new());
        flatten(value, &mut items).with_context(|| format!("{prefix}document {}", document + 1))?;
        objects.extend(items.into_iter().map(|it| (it, prefix.clone())));
    }
    Ok(objects)
}

/// Replaces lists with their items.
fn flatten(mut document: Value, objects: &mut Vec<Value>) -> anyhow::Result<()> {
    let missing = ["apiVersion", "kind"].into_iter().find(|it| !document[it].is_string());
    if let Some(field) = missing {
        bail!("{field} is missing or is not a string");
    }
    let item_kind = meta::kind(&document).strip_suffix("List").map(str::to_owned);
    let items = match document.get_mut("items") {
        Some(Value::Array(items)) => std::mem::take(items),
        Some(Value::Null) if item_kind.is_some() => Vec::new(),
        _ => {
            objects.push(document);
            return Ok(());
        }
    };
    for mut item in items {
        // The API omits the type of the items in a list response.
        if let Some(kind) = item_kind.as_deref().filter(|it| !it.is_empty())
            && item.is_object()
            && item["kind"].is_null()
        {
            item["kind"] = kind.into();
            item["apiVersion"] = document["apiVersion"].clone();
        }
        flatten(item, objects)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_documents_streams_and_lists() {
        const POD: &str = r#"{"apiVersion": "v1", "kind": "Pod"}"#;
        let list =
            |kind: &str, items: &str| format!("{{apiVersion: v1, kind: {kind}, items: {items}}}");
        for (text, expected) in [
            (format!("{POD}\n\t{POD}"), Ok(2)),
            (format!("{POD}\r---\r---\r{POD}\r"), Ok(2)),
            (list("List", &format!("[{POD}, {}]", list("PodList", "[{}]"))), Ok(2)),
            (list("List", "null"), Ok(0)),
            ("# nothing".to_owned(), Ok(0)),
            (list("List", "[{}]"), Err("f: line 1: document 1: apiVersion is missing")),
            (format!("{POD}\n---\ntext"), Err("f: line 3: document 2: apiVersion is missing")),
            ("a: b: c".to_owned(), Err("f: invalid YAML")),
        ] {
            match (parse(&text, "f".as_ref()).map_err(|it| format!("{it:#}")), expected) {
                (Ok(objects), Ok(n)) => {
                    let objects: Vec<Value> = objects.into_iter().map(|it| it.0).collect();
                    assert_eq!(objects, vec![POD.parse::<Value>().unwrap(); n]);
                }
                (Err(error), Err(start)) => assert!(error.starts_with(start), "{error}"),
                (result, _) => panic!("{text}: {result:?}"),
            }
        }
    }
}
