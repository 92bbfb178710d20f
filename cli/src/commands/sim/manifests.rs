//! `kactor sim run` with plain manifests in place of a scenario: reads the files, and describes the default scenario.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use kactor_control::manifest_sync::directory::{self, EntryState};
use kactor_simulations::scenario::{Scenario, is_manifest_text};
use kactor_text::terminal::escape;
use kactor_text::text_file;

/// Reads the files, and the manifests in the directories, as (file name, text).
pub fn read(paths: &[PathBuf]) -> anyhow::Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(read_file(path)?);
            continue;
        }
        for (name, state) in directory::list(path)? {
            match state {
                EntryState::Present(_) => files.push(read_file(&path.join(name))?),
                EntryState::Unreadable(cause) => bail!("failed to read {cause}"),
                EntryState::Skipped => {}
            }
        }
    }
    Ok(files)
}

fn read_file(path: &Path) -> anyhow::Result<(String, String)> {
    let text = text_file::read(path).map_err(|it| anyhow!("failed to read {it}"))?;
    if !text_file::is_blank_yaml(&text) && !is_manifest_text(&text) {
        kactor_api::yaml::parse_file(&text, path).context("failed to read the manifests")?;
        bail!(
            "{} has no apiVersion and kind, so it is not a manifest; a scenario must be the only argument",
            path.display()
        );
    }
    Ok((path.display().to_string(), text))
}

/// Prints the defaults as a scenario file has them, so that the user can copy and change them.
pub fn print_defaults(scenario: &Scenario) {
    eprintln!("testing the manifests with this scenario:");
    eprintln!("  hosts: {}+{}", scenario.n_control, scenario.n_workers);
    let faults: Vec<String> = scenario.faults.faults.iter().map(ToString::to_string).collect();
    let expect: Vec<String> = scenario.expectations.iter().map(ToString::to_string).collect();
    for (key, lines) in [("faults", faults), ("expect", expect)] {
        if !lines.is_empty() {
            eprintln!("  {key}:");
        }
        lines.iter().for_each(|it| eprintln!("    - {}", escape(it)));
    }
}
