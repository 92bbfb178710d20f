//! Carries the flags of `kactor up --as-service` over to the service, in a drop-in of its configuration file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory};
use kactor_migration::settings::{ClusterSettings, is_credential};
use kactor_runtime::env::durable::{self, FileAccess};
use kactor_text::config_file::{self, ConfigFile, DocumentEntry, EntryValue};

use super::file_flags::{setting_flags, value_name};
use super::{k3s_flags, parse_with_data_dir, up_command};
use crate::flags::{Cli, CliCommand, UpArgs};

/// These are needed only once.
pub const JOIN_FLAGS: [&str; 3] = ["join", "token", "token-file"];
const DROP_IN_NAME: &str = "50-join.yaml";
const HEADER: &str =
    "# The flags with which this host joined, written by `kactor up --as-service`.\n";

/// The command line of `kactor up`, split as `command_line::parse` splits it.
struct UpCommandLine {
    argv: Vec<OsString>,
    matches: ArgMatches,
    k3s_flags: ConfigFile,
}

impl UpCommandLine {
    fn parse(argv: Vec<OsString>) -> anyhow::Result<Self> {
        let (argv, k3s_flags) = k3s_flags::extract(&up_command(), argv);
        // The configuration file may supply a required flag.
        let mut matches = Cli::command().ignore_errors(true).try_get_matches_from(&argv)?;
        let (_, matches) = matches.remove_subcommand().context("expected the `up` command")?;
        Ok(Self { argv, matches, k3s_flags })
    }
}

/// Returns the flags in `argv` that later starts need. Paths become absolute, because the service runs elsewhere.
pub fn given_flags(argv: Vec<OsString>) -> anyhow::Result<ClusterSettings> {
    let UpCommandLine { matches, k3s_flags, .. } = UpCommandLine::parse(argv)?;
    let mut settings = to_settings(&k3s_flags.entries);
    for (flag, name) in setting_flags(&up_command()) {
        let id = flag.get_id().as_str();
        if JOIN_FLAGS.contains(&name) || matches.value_source(id) != Some(ValueSource::CommandLine)
        {
            continue;
        }
        for value in matches.get_raw(id).into_iter().flatten() {
            let is_path = ["FILE", "DIR", "PATH"].contains(&value_name(flag));
            let value = match is_path && !value.is_empty() && value != "-" {
                true => std::path::absolute(value)?.into_os_string(),
                false => value.to_owned(),
            };
            let text = value.to_str().with_context(|| format!("--{name} is not valid UTF-8"))?;
            settings.add(name, text);
        }
    }
    Ok(settings)
}

fn to_settings(entries: &[DocumentEntry]) -> ClusterSettings {
    let mut settings = ClusterSettings::default();
    for DocumentEntry { key, value, .. } in entries {
        match value {
            EntryValue::Scalar(text) => settings.add(key, text),
            EntryValue::List(items) => items.iter().for_each(|(text, _)| settings.add(key, text)),
        }
    }
    settings
}

/// The service's configuration, with flags added to the drop-in.
pub struct ServiceSettings {
    pub drop_in: PathBuf,
    /// The drop-in's whole content.
    saved: ClusterSettings,
    /// What the service will run with.
    pub args: UpArgs,
}

impl ServiceSettings {
    /// `service_flags` are those on the service's own command line. Writes nothing.
    pub fn with_flags(service_flags: &[String], given: &ClusterSettings) -> anyhow::Result<Self> {
        let argv = ["kactor", "up"].into_iter().chain(service_flags.iter().map(String::as_str));
        let UpCommandLine { argv, matches, k3s_flags } =
            UpCommandLine::parse(argv.map(OsString::from).collect())?;
        let main = matches.get_one::<PathBuf>("config").map(PathBuf::as_path);
        let main = main.unwrap_or(Path::new(config_file::DEFAULT_PATH));
        let drop_in = main.with_added_extension("d").join(DROP_IN_NAME);

        let mut files = config_file::read_optional(main)?;
        let earlier = files.iter().position(|it| it.path == drop_in).map(|it| files.remove(it));
        let mut saved = earlier.map(|it| to_settings(&it.entries)).unwrap_or_default();
        for (name, values) in given.iter() {
            saved.remove(name);
            values.iter().for_each(|it| saved.add(name, it));
        }
        let position = files.partition_point(|it| it.path < drop_in);
        files.insert(position, ConfigFile { path: drop_in.clone(), entries: to_entries(&saved) });
        files.push(k3s_flags);

        let parsed = parse_with_data_dir(argv, &matches, files);
        let parsed = parsed.map_err(|it| anyhow!("kactor's service would not start: {it:#}"))?;
        let CliCommand::Up(args) = parsed.command else { bail!("expected the `up` command") };
        Ok(Self { drop_in, saved, args })
    }

    pub fn write(&self) -> anyhow::Result<()> {
        // Every command reads the configuration, also those of other users.
        let has_credentials = self.saved.iter().any(|(name, _)| is_credential(name));
        let access = if has_credentials { FileAccess::Owner } else { FileAccess::Everyone };
        let text = format!("{HEADER}{}", self.saved.to_yaml());
        let parent = self.drop_in.parent().map_or(Ok(()), durable::create_dir_all);
        parent
            .and_then(|()| durable::replace(&self.drop_in, text.as_bytes(), access))
            .with_context(|| format!("failed to write {}", self.drop_in.display()))
    }
}

/// The entries of the file that `ServiceSettings::write` creates.
fn to_entries(settings: &ClusterSettings) -> Vec<DocumentEntry> {
    let entries = settings.iter().zip(2..).map(|((name, values), line)| {
        let value = match values {
            [value] => EntryValue::Scalar(value.clone()),
            values => EntryValue::List(values.iter().map(|it| (it.clone(), line)).collect()),
        };
        DocumentEntry { key: name.to_owned(), line, value }
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(flags: &str) -> ClusterSettings {
        let argv = ["kactor", "up"].into_iter().chain(flags.split(' '));
        given_flags(argv.map(OsString::from).collect()).unwrap()
    }

    #[test]
    fn all_flags_but_those_of_the_join_are_kept() {
        let manifests = std::env::current_dir().unwrap().join("m");
        for (flags, expected) in [
            ("--as-service --join a:1 --token t", String::new()),
            ("--node-ip 192.0.2.2 --demo", "demo: \"true\"\nnode-ip: \"192.0.2.2\"\n".to_owned()),
            ("--tls-san a,b --tls-san c", "tls-san: [\"a\",\"b\",\"c\"]\n".to_owned()),
            ("--manifests m", format!("manifests: \"{}\"\n", manifests.display())),
            ("--kubelet-arg max-pods=9", "kubelet-arg+: \"max-pods=9\"\n".to_owned()),
        ] {
            assert_eq!(given(flags).to_yaml(), expected, "{flags}");
        }
    }

    #[test]
    fn the_service_reads_the_flags_of_this_join_and_of_an_earlier_one() {
        let temp = tempfile::tempdir().unwrap();
        let main = temp.path().join("config.yaml");
        std::fs::write(&main, "node-name: old\noffline-start: true\n").unwrap();
        let service = [format!("--config={}", main.display())];
        let first = given("--node-name a --tls-san x,y");
        ServiceSettings::with_flags(&service, &first).unwrap().write().unwrap();
        let args = ServiceSettings::with_flags(&service, &given("--node-name b")).unwrap().args;
        assert_eq!(args.node_name.as_deref(), Some("b"));
        assert_eq!((args.tls_san.len(), args.offline_start), (2, true));
    }
}
