//! Checks a small file of the data directory against its golden file.

use kactor_data_dir::stored_file::{read, write};
use kactor_json::Value;
use kactor_text::format::error_chain;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Checks that a type reads and writes the bytes of kactor 0.1.0, plus the version fields, and rejects a newer
/// format.
#[track_caller]
pub fn check_first_format<T>(bytes: &str, expected: &T)
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("file.json");
    assert_eq!(read::<T>(&path, "").unwrap(), None);
    std::fs::write(&path, bytes).unwrap();
    assert_eq!(read::<T>(&path, "").unwrap().as_ref(), Some(expected));
    write(&path, expected).unwrap();
    assert_eq!(read::<T>(&path, "").unwrap().as_ref(), Some(expected));
    let mut written: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    let fields = written.as_object_mut().unwrap();
    assert_eq!(fields.remove("format"), Some(1.into()));
    assert_eq!(fields.remove("kactor"), Some(env!("CARGO_PKG_VERSION").into()));
    assert!(fields.remove("checksum").is_some());
    assert_eq!(written, serde_json::from_str::<Value>(bytes).unwrap());
    let newer = bytes.replacen('{', r#"{"format":2,"kactor":"0.9.0","#, 1);
    std::fs::write(&path, &newer).unwrap();
    let error = error_chain(&read::<T>(&path, "").unwrap_err());
    assert!(error.contains("format 2") && error.contains("use kactor 0.9.0"), "{error}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), newer);
}
