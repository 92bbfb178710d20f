//! Converts the entries of the configuration files to flags. clap validates each flag separately, so that an error can
//! include the line number.

use std::collections::BTreeMap;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};

use crate::config_file::{ConfigFile, DocumentEntry, EntryValue};

/// Keys of k3s that have an equivalent with another syntax.
const K3S_HINTS: [(&str, &str); 4] = [
    ("server", "use `join: HOST:PORT`"),
    ("bind-address", "use `listen: IP:PORT`"),
    ("https-listen-port", "use `listen: IP:PORT`"),
    ("kubelet-arg", "set kubelet flags as top-level keys, such as `max-pods: 200`"),
];

/// The value that the configuration files set for one flag.
pub struct FileSetting {
    pub name: String,
    /// The arguments that set it, such as `--tls-san=a` and `--tls-san=b`.
    pub flags: Vec<String>,
    /// The `FILE:LINE` of the last entry for it.
    pub location: String,
}

/// The settings by the ID of their flag.
pub type FileSettings = BTreeMap<String, FileSetting>;

/// Returns the flags of a command that hold a value, with their names.
pub fn setting_flags(command: &Command) -> impl Iterator<Item = (&Arg, &str)> {
    let is_setting = |it: &&Arg| {
        matches!(it.get_action(), ArgAction::Set | ArgAction::Append | ArgAction::SetTrue)
    };
    command.get_arguments().filter(is_setting).filter_map(|it| Some((it, it.get_long()?)))
}

pub fn value_name(flag: &Arg) -> &str {
    flag.get_value_names().and_then(<[_]>::first).map_or("", |it| it.as_str())
}

/// As in k3s, a later file replaces the value of an earlier one, and `key+` appends to it.
pub fn resolve(command: &Command, files: &[ConfigFile]) -> anyhow::Result<FileSettings> {
    let (mut settings, mut parser) = (FileSettings::new(), command.clone());
    for file in files {
        let mut first_lines = BTreeMap::new();
        for entry in &file.entries {
            let appended_key = entry.key.strip_suffix('+');
            let key = appended_key.unwrap_or(&entry.key);
            let has_alias = |flag: &Arg| flag.get_all_aliases().is_some_and(|it| it.contains(&key));
            let found = setting_flags(command).find(|(flag, name)| *name == key || has_alias(flag));
            let Some((flag, name)) = found.filter(|(_, name)| *name != "config") else {
                let hint = suggest(&mut parser, key);
                return Err(file.error(entry.line, format!("unknown key {key:?}; {hint}")));
            };
            if let Some(first) = first_lines.insert(name, entry.line) {
                return Err(
                    file.error(entry.line, format!("{name} is already set on line {first}"))
                );
            }
            let id = flag.get_id().to_string();
            let mut flags = match appended_key {
                None => Vec::new(),
                Some(_) if is_repeatable(flag) => {
                    settings.remove(&id).map_or(Vec::new(), |it| it.flags)
                }
                Some(_) => {
                    return Err(
                        file.error(entry.line, format!("{name} takes one value; remove the `+`"))
                    );
                }
            };
            for (argument, line) in to_arguments(file, entry, flag, name)? {
                match parser.try_get_matches_from_mut(["up", &argument]) {
                    Err(error) if error.kind() != ErrorKind::MissingRequiredArgument => {
                        return Err(file.error(line, summarize(&error)));
                    }
                    _ => flags.push(argument),
                }
            }
            let location = file.location(entry.line);
            settings.insert(id, FileSetting { name: name.to_owned(), flags, location });
        }
    }
    Ok(settings)
}

fn is_repeatable(flag: &Arg) -> bool {
    matches!(flag.get_action(), ArgAction::Append)
}

/// Returns the command-line arguments for an entry, each with its line.
fn to_arguments(
    file: &ConfigFile,
    entry: &DocumentEntry,
    flag: &Arg,
    name: &str,
) -> anyhow::Result<Vec<(String, usize)>> {
    let argument = |value: &str, line: usize| (format!("--{name}={value}"), line);
    match &entry.value {
        EntryValue::Scalar(text) if flag.get_action().takes_values() => {
            Ok(vec![argument(text, entry.line)])
        }
        EntryValue::Scalar(text) => match text.to_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(vec![(format!("--{name}"), entry.line)]),
            "false" | "no" | "off" => Ok(Vec::new()),
            _ => Err(file.error(entry.line, format!("{name} must be true or false, not {text:?}"))),
        },
        EntryValue::List(items) if is_repeatable(flag) => {
            Ok(items.iter().map(|(text, line)| argument(text, *line)).collect())
        }
        // The flag parses a comma-separated list itself.
        EntryValue::List(items) if value_name(flag).contains(',') => {
            let texts: Vec<&str> = items.iter().map(|it| it.0.as_str()).collect();
            Ok(vec![argument(&texts.join(","), entry.line)])
        }
        EntryValue::List(_) => {
            Err(file.error(entry.line, format!("{name} takes one value, not a list")))
        }
    }
}

fn suggest(parser: &mut Command, key: &str) -> String {
    if let Some((_, hint)) = K3S_HINTS.iter().find(|it| it.0 == key) {
        return (*hint).to_owned();
    }
    // clap suggests a flag only for an unknown name. Appending `_` makes the name unknown, so that keys such as
    // `--runtime` and `node_name`, which normalize to valid flags, also get a suggestion.
    let misspelled = format!("--{}_", key.trim_start_matches('-').replace('_', "-").to_lowercase());
    let error = parser.try_get_matches_from_mut(["up", &misspelled]).err();
    match error.as_ref().and_then(|it| it.get(ContextKind::SuggestedArg)) {
        Some(ContextValue::String(flag)) if flag != "--config" && flag != "--help" => {
            format!("did you mean {:?}?", flag.trim_start_matches('-'))
        }
        _ => "the keys are the flags that `kactor up --help` lists, except --config".to_owned(),
    }
}

/// Returns clap's message on one line, without the usage.
pub fn summarize(error: &clap::Error) -> String {
    let text = error.to_string();
    let is_message =
        |it: &&str| !it.starts_with("Usage:") && !it.starts_with("For more information");
    let lines = text.trim_start_matches("error: ").lines().take_while(is_message);
    lines.map(str::trim).filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" ")
}
