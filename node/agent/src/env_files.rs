//! Variables that stand in a file of the pod's own volume, which an init container may have written (`fileKeyRef`, KEP-3721).
//!
//! Lines are `NAME='value'`, as a shell reads them: nothing is expanded, a value may span lines. No message shows what a file
//! holds: more people read a pod's status than its volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::perform::Host;
use crate::spec::{Container, FileKeyRef};

const FILE_BYTES_MAX: usize = 1 << 20;
/// The kernel starts no program with a longer variable (MAX_ARG_STRLEN).
const VALUE_BYTES_MAX: usize = 128 << 10;
const BLANK: [char; 2] = [' ', '\t'];

/// The container's values, but for optional ones that are not there. `folders` are those of the pod's volumes.
pub(crate) async fn read(
    host: &Host,
    container: &Container,
    folders: &BTreeMap<String, PathBuf>,
) -> Result<BTreeMap<FileKeyRef, String>, String> {
    let mut out = BTreeMap::new();
    for var in &container.env {
        let Some(it) = var.value_from.as_ref().and_then(|it| it.file_key_ref.as_ref()) else {
            continue;
        };
        let (name, path, volume) = (&var.name, &it.path, &it.volume_name);
        let wrong = |why: &str| format!("env {name}: file {path:?} of volume {volume:?}: {why}");
        let folder = folders.get(volume).ok_or_else(|| wrong("the pod has no such volume"))?;
        let inside = PathBuf::from(path.trim_start_matches('/'));
        let content = host.volumes.read_inside(folder.clone(), inside, FILE_BYTES_MAX).await;
        let value = match content.map_err(|it| wrong(&it.why))? {
            Some(content) => value_of(&content, &it.key).map_err(|it| wrong(&it))?,
            None if it.optional => None,
            None => return Err(wrong("it does not exist")),
        };
        match value {
            Some(value) => drop(out.insert(it.clone(), value)),
            None if it.optional => {}
            None => return Err(wrong(&format!("it has no value for key {:?}", it.key))),
        }
    }
    Ok(out)
}

/// The first value of `key`; an empty one counts as none, as with the kubelet. What stands behind it is not read.
fn value_of(content: &[u8], key: &str) -> Result<Option<String>, String> {
    let text = std::str::from_utf8(content).map_err(|_| "it is no UTF-8 text")?;
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        let wrong = |why: &str| format!("line {number}: {why}");
        let line = line.trim_start_matches(BLANK);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let assigned = line.split_once('=');
        let (name, rest) = assigned
            .filter(|(name, _)| !name.is_empty() && !name.ends_with(BLANK))
            .ok_or_else(|| wrong("it must begin with NAME=, without a space before the ="))?;
        let value = match rest.strip_prefix('\'') {
            Some(rest) => quoted(rest, lines.by_ref().map(|it| it.1)).map_err(wrong)?,
            None if rest.starts_with(BLANK) => String::new(), // So a shell takes `NAME= 'x'`.
            None => return Err(wrong("the value must stand in single quotes")),
        };
        if name == key && (value.len() > VALUE_BYTES_MAX || value.contains('\0')) {
            return Err(wrong("a value has 128 KiB at most, and no zero byte"));
        } else if name == key {
            return Ok(Some(value).filter(|it| !it.is_empty()));
        }
    }
    Ok(None)
}

/// From behind an opening quote to the closing one.
fn quoted<'a>(first: &'a str, more: impl Iterator<Item = &'a str>) -> Result<String, &'static str> {
    let mut value = String::new();
    for line in std::iter::once(first).chain(more) {
        let Some((end, behind)) = line.split_once('\'') else {
            value.extend([line, "\n"]);
            continue;
        };
        let behind = behind.trim_start_matches(BLANK);
        return match behind.is_empty() || behind.starts_with('#') {
            true => Ok(value + end),
            false => Err("only a comment may follow the closing quote"),
        };
    }
    Err("its quote is never closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_a_shell_would_and_refused_where_that_is_unclear() {
        let long = format!("K='{}'", "x".repeat(VALUE_BYTES_MAX + 1));
        for (text, expected) in [
            ("K='v'", Ok(Some("v"))),
            (
                "# K='no'\n\n \tA='1' # one\r\nK='$A \\n \"#'\nK='second'\nodd",
                Ok(Some("$A \\n \"#")),
            ),
            ("A='\nK=inside\n'\nK='a\n\n b'", Ok(Some("a\n\n b"))),
            ("A='1'", Ok(None)),
            ("K=''", Ok(None)),
            ("K= 'v'", Ok(None)),
            ("\nK=secret", Err("line 2: the value must stand in single quotes")),
            ("K ='secret'", Err("line 1: it must begin with NAME=")),
            ("='secret'", Err("line 1: it must begin with NAME=")),
            ("secret", Err("line 1: it must begin with NAME=")),
            ("K='a'secret", Err("only a comment may follow")),
            ("K='secret\n\n", Err("line 1: its quote is never closed")),
            ("K='a\0'", Err("no zero byte")),
            (&long, Err("128 KiB at most")),
        ] {
            match (value_of(text.as_bytes(), "K"), expected) {
                (Ok(got), Ok(expected)) => assert_eq!(got.as_deref(), expected, "{text:?}"),
                (Err(why), Err(cause)) => {
                    assert!(why.contains(cause) && !why.contains("secret"), "{why}")
                }
                (other, _) => panic!("{text:?}: {other:?}"),
            }
        }
        assert!(value_of(b"K='\xff'", "K").is_err());
    }
}
