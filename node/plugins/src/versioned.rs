//! The version field of a node's small state files. A kactor that cannot read a newer version reports that and leaves
//! the file alone.
//!
//! A file without the field is version 1.

use std::io;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The latest version of all these files.
const VERSION: u32 = 1;

/// The part of a file that every version can read.
#[derive(Deserialize)]
struct VersionHeader {
    #[serde(default = "default_version")]
    version: u32,
}

fn default_version() -> u32 {
    1
}

#[derive(Serialize)]
struct VersionedContent<'a, T> {
    version: u32,
    #[serde(flatten)]
    content: &'a T,
}

/// Serializes a file. The content must be a struct or map without a `version` key.
pub fn serialize<T: Serialize>(content: &T) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&VersionedContent { version: VERSION, content })?)
}

/// Parses the contents of `file`.
pub fn parse<T: DeserializeOwned>(file: &Path, text: &[u8]) -> io::Result<T> {
    reject_newer(file, text)?;
    let invalid_data = |it: serde_json::Error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{}: {it}", file.display()))
    };
    let mut fields: Map<String, Value> = serde_json::from_slice(text).map_err(invalid_data)?;
    fields.remove("version");
    serde_json::from_value(Value::Object(fields)).map_err(invalid_data)
}

/// Rejects a file that only a newer kactor can read.
pub fn reject_newer(file: &Path, text: &[u8]) -> io::Result<()> {
    match serde_json::from_slice::<VersionHeader>(text) {
        Ok(header) => check_version(file, header.version, VERSION),
        Err(_) => Ok(()), // The caller's own parsing reports malformed files.
    }
}

/// Rejects a file whose version is newer than `max_supported`.
pub fn check_version(file: &Path, version: u32, max_supported: u32) -> io::Result<()> {
    if version <= max_supported {
        return Ok(());
    }
    let message = format!(
        "{} has version {version}, but this kactor supports only up to {max_supported}; start the newer kactor \
             that wrote it",
        file.display()
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn defaults_to_version_1_and_rejects_newer() {
        let content = BTreeMap::from([("n".to_owned(), 7)]);
        assert_eq!(serialize(&content).unwrap(), br#"{"version":1,"n":7}"#);
        let read = |text: &str| {
            let read: io::Result<BTreeMap<String, u32>> =
                parse(Path::new("/d/state.json"), text.as_bytes());
            read.map_err(|it| it.to_string())
        };
        for text in [r#"{"n":7}"#, r#"{"version":1,"n":7}"#] {
            assert_eq!(read(text).as_ref(), Ok(&content), "{text}");
        }
        for (text, expected) in [
            (r#"{"version":2,"other":[]}"#, "/d/state.json has version 2"),
            (r#"{"version":1,"n":"#, "/d/state.json: EOF"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
