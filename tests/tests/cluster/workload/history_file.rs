//! Saves and loads a history as compressed JSON.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use crate::cluster::checker::history::ClientHistory;

/// Saves the history in a new file in `target/histories`, and returns its path.
pub fn save(history: &ClientHistory) -> PathBuf {
    let directory = kactor_tests::tidy::root().join("target/histories");
    std::fs::create_dir_all(&directory).unwrap();
    let file =
        tempfile::Builder::new().prefix("history-").suffix(".json.gz").tempfile_in(directory);
    let (file, path) = file.unwrap().keep().unwrap();
    let mut encoder = GzEncoder::new(file, Compression::default());
    encoder.write_all(&serde_json::to_vec(history).unwrap()).unwrap();
    encoder.finish().unwrap();
    path
}

pub fn load(path: &Path) -> ClientHistory {
    let file = File::open(path);
    let file = file.unwrap_or_else(|it| panic!("failed to open {}: {it}", path.display()));
    let mut text = String::new();
    GzDecoder::new(file).read_to_string(&mut text).unwrap();
    serde_json::from_str(&text).unwrap()
}
