//! Prepares a command line of `kactor up` that was written for k3s: Go's `--flag=true`, and the flags that clap does
//! not know. The latter become entries of a configuration file, so that they get the same answers as k3s' keys.

use std::ffi::OsString;

use clap::{ArgAction, Command};
use kactor_migration::k3s_config::{self, Translation, Verdict};
use kactor_text::config_file::{ConfigFile, DocumentEntry, EntryValue};

use super::file_flags::find_flag;

/// Returns the arguments that clap parses, and the entries that were taken out of them.
pub fn extract(up: &Command, argv: Vec<OsString>) -> (Vec<OsString>, ConfigFile) {
    let mut entries: Vec<DocumentEntry> = Vec::new();
    let (mut kept, mut rest) = (Vec::new(), argv.into_iter().peekable());
    while let Some(argument) = rest.next() {
        let Some(text) = argument.to_str().and_then(|it| it.strip_prefix("--")).map(str::to_owned)
        else {
            kept.push(argument);
            continue;
        };
        let (key, inline) =
            text.split_once('=').map_or((text.as_str(), None), |it| (it.0, Some(it.1)));
        let flag = find_flag(up, key).map(|it| it.0);
        let is_own_switch = flag.is_some_and(|it| matches!(it.get_action(), ArgAction::SetTrue));
        let is_switch = is_own_switch || k3s_config::is_switch(key);
        // The value of `--kubelet-arg` may start with dashes.
        let next = rest.peek().and_then(|it| it.to_str());
        let next = next.filter(|it| !is_switch && (key.ends_with("-arg") || !it.starts_with("--")));
        let takes_next = inline.is_none() && next.is_some();
        let value = inline.or(next).unwrap_or(if is_switch { "true" } else { "" }).to_owned();
        let mut entry =
            DocumentEntry { key: key.to_owned(), line: 0, value: EntryValue::Scalar(value) };
        let is_extracted = match flag {
            Some(_) if is_own_switch => inline.is_some(),
            Some(_) => clap_would_fail(&entry),
            None => k3s_config::is_key(key),
        };
        if !is_extracted {
            kept.push(argument);
            continue;
        }
        if takes_next {
            rest.next();
        }
        if key == "disable" || key.ends_with("-arg") {
            entry.key.push('+');
        } else {
            entries.retain(|it| it.key != key);
        }
        entries.push(entry);
    }
    (kept, ConfigFile::from_command_line(entries))
}

/// Whether a flag of kactor has a value that only k3s accepts. clap knows k3s' names for components.
fn clap_would_fail(entry: &DocumentEntry) -> bool {
    let files = [ConfigFile::from_command_line(vec![entry.clone()])];
    Translation::of_kactor_files(&files).answers.iter().any(|it| match it.verdict {
        Verdict::Translated(_) => it.key != "disable",
        _ => it.key != "token",
    })
}
