//! Converts the entries of the configuration files to flags. clap validates each flag separately, so that an error can
//! include the line number.

use std::collections::BTreeMap;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use kactor_migration::k3s_config::{self, Answer, Translation};
use kactor_text::config_file::{COMMAND_LINE, ConfigFile, DocumentEntry, EntryValue};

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

/// Finds a flag by its name or an alias.
pub fn find_flag<'a>(command: &'a Command, key: &str) -> Option<(&'a Arg, &'a str)> {
    let has_alias = |flag: &Arg| flag.get_all_aliases().is_some_and(|it| it.contains(&key));
    setting_flags(command).find(|(flag, name)| *name == key || has_alias(flag))
}

/// Returns the settings that `argv_matches` does not override, and notes for the user. As in k3s, a later file
/// replaces the value of an earlier one, and `key+` appends to it. An error lists all problems, and the notes.
pub fn resolve(
    command: &Command,
    files: &[ConfigFile],
    argv_matches: &ArgMatches,
) -> anyhow::Result<(FileSettings, Vec<String>)> {
    let translation = Translation::of_kactor_files(files);
    let mut resolver = Resolver {
        command,
        parser: command.clone(),
        settings: FileSettings::new(),
        notes: Vec::new(),
    };
    let mut problems = Vec::new();
    for file in files {
        let mut first_lines = BTreeMap::new();
        for original in &file.entries {
            let Some(entry) = translation.kactor_entry(original) else { continue };
            let location = file.location(entry.line);
            match resolver.add_entry(file, &entry, &mut first_lines) {
                Err(errors) => problems.extend(errors),
                Ok(()) if original.value == EntryValue::List(Vec::new()) => {
                    resolver
                        .notes
                        .push(format!("{location}: {} has no value and is ignored", entry.key));
                }
                Ok(()) => {}
            }
        }
    }
    let is_overridden = |id: &str| argv_matches.value_source(id) == Some(ValueSource::CommandLine);
    resolver.settings.retain(|id, it| it.location == COMMAND_LINE || !is_overridden(id));
    for answer in &translation.answers {
        let flag = find_flag(command, &answer.key).filter(|_| answer.location != COMMAND_LINE);
        if flag.is_some_and(|it| is_overridden(it.0.get_id().as_str())) {
            continue;
        }
        let lines = if answer.is_refused() { &mut problems } else { &mut resolver.notes };
        lines.push(answer.to_string());
        for setting in answer.verdict.settings() {
            let added = resolver.add_translated(answer, setting, &is_overridden);
            problems.extend(added.err().map(|it| format!("{}: {it}", answer.location)));
        }
    }
    let Resolver { settings, notes, .. } = resolver;
    if problems.is_empty() {
        return Ok((settings, notes));
    }
    if !notes.is_empty() {
        problems.push("These settings are accepted:".to_owned());
    }
    Err(anyhow::Error::msg([problems, notes].concat().join("\n")))
}

struct Resolver<'a> {
    command: &'a Command,
    parser: Command,
    settings: FileSettings,
    notes: Vec<String>,
}

impl<'a> Resolver<'a> {
    fn add_entry(
        &mut self,
        file: &ConfigFile,
        entry: &DocumentEntry,
        first_lines: &mut BTreeMap<&'a str, usize>,
    ) -> Result<(), Vec<String>> {
        let location = file.location(entry.line);
        let error = |message: String| vec![format!("{location}: {message}")];
        let appended_key = entry.key.strip_suffix('+');
        let key = appended_key.unwrap_or(&entry.key);
        let Some((flag, name)) = find_flag(self.command, key).filter(|it| it.1 != "config") else {
            return Err(error(format!("unknown key {key:?}; {}", suggest(&mut self.parser, key))));
        };
        if let Some(first) =
            first_lines.insert(name, entry.line).filter(|_| location != COMMAND_LINE)
        {
            return Err(error(format!("{name} is already set on line {first}")));
        }
        let id = flag.get_id().to_string();
        let mut flags = match appended_key {
            None => Vec::new(),
            Some(_) if is_repeatable(flag) => {
                self.settings.remove(&id).map_or(Vec::new(), |it| it.flags)
            }
            Some(_) => return Err(error(format!("{name} takes one value; remove the `+`"))),
        };
        let mut errors = Vec::new();
        for (argument, line) in to_arguments(entry, flag, name).map_err(error)? {
            match self.check(&argument) {
                Ok(()) => flags.push(argument),
                // Templates write an empty string for a setting that is not used.
                Err(_) if argument == format!("--{name}=") => {
                    self.notes.push(format!("{location}: {name} has no value and is ignored"));
                }
                Err(message) => errors.push(format!("{}: {message}", file.location(line))),
            }
        }
        self.settings.insert(id, FileSetting { name: name.to_owned(), flags, location });
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// A translated value adds to a list. Any other must agree with what the files set already.
    fn add_translated(
        &mut self,
        answer: &Answer,
        (name, value): (&str, &str),
        is_overridden: &dyn Fn(&str) -> bool,
    ) -> Result<(), String> {
        let (flag, _) =
            find_flag(self.command, name).ok_or_else(|| format!("unknown flag --{name}"))?;
        let value = EntryValue::Scalar(value.to_owned());
        let entry = DocumentEntry { key: name.to_owned(), line: 0, value };
        let flags: Vec<String> =
            to_arguments(&entry, flag, name)?.into_iter().map(|it| it.0).collect();
        flags.iter().try_for_each(|it| self.check(it))?;
        let (id, is_from_file) = (flag.get_id().to_string(), answer.location != COMMAND_LINE);
        if is_from_file && is_overridden(&id) && !is_repeatable(flag) {
            return Ok(());
        }
        let mut setting =
            FileSetting { name: name.to_owned(), flags, location: answer.location.clone() };
        match self.settings.remove(&id) {
            Some(earlier) if is_repeatable(flag) => {
                setting.flags = [earlier.flags, setting.flags].concat();
            }
            Some(earlier) if earlier.location == COMMAND_LINE && is_from_file => setting = earlier,
            Some(earlier)
                if is_from_file && !earlier.flags.is_empty() && earlier.flags != setting.flags =>
            {
                return Err(format!("{name} has another value in {}", earlier.location));
            }
            _ => {}
        }
        self.settings.insert(id, setting);
        Ok(())
    }

    fn check(&mut self, argument: &str) -> Result<(), String> {
        match self.parser.try_get_matches_from_mut(["up", argument]) {
            Err(error) if error.kind() != ErrorKind::MissingRequiredArgument => {
                Err(summarize(&error))
            }
            _ => Ok(()),
        }
    }
}

fn is_repeatable(flag: &Arg) -> bool {
    matches!(flag.get_action(), ArgAction::Append)
}

/// Returns the command-line arguments for an entry, each with its line.
fn to_arguments(
    entry: &DocumentEntry,
    flag: &Arg,
    name: &str,
) -> Result<Vec<(String, usize)>, String> {
    let argument = |value: &str, line: usize| (format!("--{name}={value}"), line);
    match &entry.value {
        EntryValue::Scalar(text) if flag.get_action().takes_values() => {
            Ok(vec![argument(text, entry.line)])
        }
        EntryValue::Scalar(text) => match k3s_config::parse_bool(text) {
            Some(true) => Ok(vec![(format!("--{name}"), entry.line)]),
            Some(false) => Ok(Vec::new()),
            None => Err(format!("{name} must be true or false, not {text:?}")),
        },
        EntryValue::List(items) if items.is_empty() => Ok(Vec::new()),
        EntryValue::List(items) if is_repeatable(flag) => {
            Ok(items.iter().map(|(text, line)| argument(text, *line)).collect())
        }
        // The flag parses a comma-separated list itself.
        EntryValue::List(items) if value_name(flag).contains(',') => {
            let texts: Vec<&str> = items.iter().map(|it| it.0.as_str()).collect();
            Ok(vec![argument(&texts.join(","), entry.line)])
        }
        // k3s has lists where kactor takes one value, such as `cluster-dns`.
        EntryValue::List(items) if items.len() == 1 && flag.get_action().takes_values() => {
            Ok(vec![argument(&items[0].0, entry.line)])
        }
        EntryValue::List(_) => Err(format!("{name} takes one value, not a list")),
    }
}

fn suggest(parser: &mut Command, key: &str) -> String {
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
