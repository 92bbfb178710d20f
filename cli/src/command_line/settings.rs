//! Describes every flag of `kactor up` with its value and source.
//!
//! A flag is a credential if its name ends with a word such as `token` or `key`.

use std::path::Path;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use kactor_client::admin_api::settings::{Setting, SettingSource};
use kactor_cluster::host::KeyHash;
use kactor_model::components::DisabledComponents;
use kactor_text::config_file::COMMAND_LINE;
use kactor_text::text_file;

use super::file_flags::{FileSettings, setting_flags, value_name};
use crate::flags::settings_table::{self, Agreement};

const CREDENTIAL_SUFFIXES: [&str; 7] =
    ["token", "secret", "key", "password", "passphrase", "header", "headers"];
const REDACTED: &str = "<redacted>";

pub fn describe(
    command: &Command,
    matches: &ArgMatches,
    from_files: &FileSettings,
) -> Vec<Setting> {
    let describe_flag = |(flag, name): (&Arg, &str)| {
        let id = flag.get_id().as_str();
        let values = matches.get_raw(id).into_iter().flatten().map(|it| it.to_string_lossy());
        let value = Some(values.collect::<Vec<_>>().join(",")).filter(|it| !it.is_empty());
        let value =
            value.map(|it| if flag.get_action().takes_values() { redact(name, &it) } else { it });
        let location = from_files.get(id).map(|it| it.location.clone());
        let is_flag = location.as_deref() == Some(COMMAND_LINE);
        let location = location.filter(|_| !is_flag);
        let source = match matches.value_source(id) {
            _ if is_flag => SettingSource::Flag,
            _ if location.is_some() => SettingSource::File,
            Some(ValueSource::DefaultValue) | None => SettingSource::Default,
            Some(_) => SettingSource::Flag,
        };
        let agreement = settings_table::find(name).and_then(|it| it.agreement);
        let shared_value = agreement.map(|it| comparable_value(flag, it, value.as_deref()));
        Setting { name: name.to_owned(), value, source, location, shared_value }
    };
    let mut settings: Vec<Setting> = setting_flags(command).map(describe_flag).collect();
    settings.sort_by(|a, b| a.name.cmp(&b.name));
    settings
}

/// Hides a credential, and the user and password of a URL.
fn redact(name: &str, value: &str) -> String {
    if name.rsplit('-').next().is_some_and(|it| CREDENTIAL_SUFFIXES.contains(&it)) {
        return REDACTED.to_owned();
    }
    let url =
        value.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)));
    url.map_or_else(|| value.to_owned(), |(scheme, host)| format!("{scheme}://{REDACTED}@{host}"))
}

/// Returns the value to compare between control hosts. Paths may differ, so an input file is compared by its hash.
fn comparable_value(flag: &Arg, agreement: Agreement, value: Option<&str>) -> String {
    if flag.get_id() == "disable" {
        // Hosts may differ in the components of their own node.
        let all = DisabledComponents::from_annotation(value).iter();
        let shared: DisabledComponents = all.filter(|it| !it.is_per_host()).collect();
        return if shared.is_empty() { "not set".to_owned() } else { shared.to_string() };
    }
    let Some(value) = value else { return "not set".to_owned() };
    let kind = value_name(flag);
    if !["FILE", "DIR", "PATH"].iter().any(|it| kind.contains(it)) {
        return value.to_owned();
    }
    // Only read regular files: reading a pipe would consume its content before the code that uses the flag runs.
    let is_input = kind == "FILE" && agreement == Agreement::Value && Path::new(value).is_file();
    let text = is_input.then(|| text_file::read(Path::new(value)).ok()).flatten();
    text.map_or("set".to_owned(), |it| {
        let digest = KeyHash::of(it.as_bytes()).to_string();
        format!("a file with SHA-256 {}", &digest[..12])
    })
}
