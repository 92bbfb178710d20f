//! Reads a kubeconfig, and tells it from other YAML files, which must never get the administrator's key.

use std::path::Path;

use anyhow::{Context, bail};
use kactor_json::Value;
use kactor_text::yaml_source::YamlSource;

use super::ENTRY_LISTS;

/// The fields of a kubeconfig besides `ENTRY_LISTS`.
const OTHER_FIELDS: [&str; 5] =
    ["apiVersion", "kind", "current-context", "preferences", "extensions"];

pub fn parse(file: &Path, text: &str) -> anyhow::Result<Value> {
    require_kubeconfig(file, parse_any_kind(file, text)?)
}

/// Returns `None` if the file is missing or empty.
pub(super) fn read(file: &Path) -> anyhow::Result<Option<Value>> {
    read_any_kind(file)?.map(|it| require_kubeconfig(file, it)).transpose()
}

/// Like `read`, for any map that can hold a kubeconfig's entries.
pub(super) fn read_any_kind(file: &Path) -> anyhow::Result<Option<Value>> {
    match std::fs::read(file) {
        Ok(bytes) => {
            let text = kactor_text::text_file::read_from(bytes.as_slice(), file)
                .map_err(|it| anyhow::anyhow!("failed to read {it}"))?;
            if text.trim().is_empty() { Ok(None) } else { parse_any_kind(file, &text).map(Some) }
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("failed to read {}", file.display())),
    }
}

/// Whether the file is a valid document of another kind.
pub(super) fn has_other_purpose(file: &Path) -> bool {
    read_any_kind(file).ok().flatten().is_some_and(|it| find_mismatch(&it).is_some())
}

fn parse_any_kind(file: &Path, text: &str) -> anyhow::Result<Value> {
    match serde_saphyr::from_str::<Value>(text) {
        Ok(it) if it.is_object() => {
            let invalid =
                ENTRY_LISTS.iter().find(|list| !it[**list].is_null() && !it[**list].is_array());
            let Some(list) = invalid else { return Ok(it) };
            let location = YamlSource::new(file, text).location(list);
            bail!(
                "{location}: {list} is not a list, so this is not a kubeconfig; it was left unchanged"
            )
        }
        Ok(_) => bail!("{} is not a kubeconfig; it was left unchanged", file.display()),
        Err(error) => {
            let first_line = error.to_string();
            let first_line = first_line.lines().next().unwrap_or_default().to_owned();
            bail!("{} is not valid YAML ({first_line}); it was left unchanged", file.display())
        }
    }
}

fn require_kubeconfig(file: &Path, document: Value) -> anyhow::Result<Value> {
    let Some(reason) = find_mismatch(&document) else { return Ok(document) };
    bail!("{} is not a kubeconfig, because {reason}; it was left unchanged", file.display())
}

/// kubectl also reads a file without `kind`. Such a file must name a server, or have nothing but a kubeconfig's fields.
fn find_mismatch(document: &Value) -> Option<String> {
    for (field, expected) in [("kind", "Config"), ("apiVersion", "v1")] {
        let value = &document[field];
        if !value.is_null() && *value != "" && *value != expected {
            return Some(format!("its {field} is {value} and not \"{expected}\""));
        }
    }
    let entries = |list: &str| document[list].as_array().into_iter().flatten();
    if document["kind"] == "Config"
        || entries("clusters").any(|it| it["cluster"]["server"].is_string())
    {
        return None;
    }
    let is_known = |it: &str| ENTRY_LISTS.contains(&it) || OTHER_FIELDS.contains(&it);
    if let Some((field, _)) = document.as_object()?.iter().find(|it| !is_known(it.0.as_str())) {
        return Some(format!("it has the field {:?}", field.as_str()));
    }
    ENTRY_LISTS.into_iter().find_map(|list| {
        let body = list.trim_end_matches('s');
        let has_other_entry = entries(list).any(|it| !it[body].is_object());
        has_other_entry.then(|| format!("an entry of {list} lacks the field {body:?}"))
    })
}
