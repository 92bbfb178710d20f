//! Checks an import's settings and the files that they name as `kactor up` does, and takes out those that it rejects.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;
use kactor_api::ApiOptions;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::store_swap::create_private_dir;
use kactor_migration::inventory::Inventory;
use kactor_migration::plan::Outcome;
use kactor_migration::setting_files::SettingFiles;
use kactor_migration::settings::{ClusterSettings, POD_CIDR, SERVICE_CIDR, is_protection};
use kactor_runtime::env::Env;

use super::protections::LossPolicy;
use crate::command_line;
use crate::commands::up::checks::check_values;
use crate::flags::UpArgs;

/// The flags that start with one of these need each other, so they stay or go together.
const GROUPS: [&str; 5] = ["audit", "eviction-soft", "image-credential", "image-gc", "s3"];

/// What `kactor up` makes of the accepted settings.
pub struct CheckedSettings {
    /// Its copied files no longer exist.
    pub args: UpArgs,
    pub api_options: ApiOptions,
}

/// The copied files in a temporary directory, because the data directory is not written yet.
struct TrialFiles<'a> {
    files: &'a SettingFiles,
    dir: PathBuf,
}

impl<'a> TrialFiles<'a> {
    fn write(env: &Env, files: &'a SettingFiles) -> anyhow::Result<Self> {
        let dir = std::env::temp_dir().join(format!("kactor-import-{}", env.random_uuid()));
        let trial = Self { files, dir };
        if !files.is_empty() {
            create_private_dir(&trial.dir)?;
            files.write_to(&trial.dir)?;
        }
        Ok(trial)
    }

    fn parse(&self, settings: &ClusterSettings, flags: &[String]) -> anyhow::Result<UpArgs> {
        let mut chosen = ClusterSettings::default();
        for flag in flags {
            let values = settings.values(flag).iter();
            values.for_each(|it| chosen.add(flag, &self.files.relocate(it, &self.dir)));
        }
        let args = command_line::parse_settings(&chosen)?;
        check_values(&args, args.runtime.unwrap_or(RuntimeKind::Embedded))?;
        Ok(args)
    }

    fn describe(&self, error: &anyhow::Error) -> String {
        let (trial, real) = (self.dir.to_string_lossy(), self.files.dir().to_string_lossy());
        let text = format!("{error:#}").replace(&*trial, &real);
        text.lines().next().unwrap_or_default().to_owned()
    }
}

impl Drop for TrialFiles<'_> {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

pub fn check(
    env: &Env,
    (settings, files): (&mut ClusterSettings, &SettingFiles),
    inventory: &mut Inventory,
    policy: &LossPolicy<'_>,
) -> anyhow::Result<CheckedSettings> {
    let trial = TrialFiles::write(env, files)?;
    let all: Vec<String> = settings.iter().map(|it| it.0.to_owned()).collect();
    let args = match trial.parse(settings, &all) {
        Ok(args) => args,
        Err(_) => {
            let (args, rejected) = find_rejected(&trial, settings, all)?;
            for (name, group) in rejected {
                report(&name, &group, settings, inventory, policy);
            }
            args
        }
    };
    Ok(CheckedSettings { api_options: args.access.to_config().api_options()?, args })
}

#[derive(Default)]
struct FlagGroup {
    flags: Vec<String>,
    error: String,
}

/// Adds the flags group by group. One may need a later one, so this repeats until no further group is accepted.
fn find_rejected(
    trial: &TrialFiles<'_>,
    settings: &ClusterSettings,
    all: Vec<String>,
) -> anyhow::Result<(UpArgs, BTreeMap<String, FlagGroup>)> {
    let (mut accepted, others): (Vec<String>, Vec<String>) =
        all.into_iter().partition(|it| [POD_CIDR, SERVICE_CIDR, "runtime"].contains(&it.as_str()));
    let mut args = trial
        .parse(settings, &accepted)
        .context("kactor cannot start with the source's settings")?;
    let mut pending: BTreeMap<String, FlagGroup> = BTreeMap::new();
    for flag in others {
        let name = GROUPS.into_iter().find(|it| flag.starts_with(it)).unwrap_or(&flag).to_owned();
        pending.entry(name).or_default().flags.push(flag);
    }
    loop {
        let n_pending = pending.len();
        pending.retain(|_, group| {
            let flags = [accepted.as_slice(), group.flags.as_slice()].concat();
            match trial.parse(settings, &flags) {
                Ok(parsed) => (args, accepted) = (parsed, flags),
                Err(error) => {
                    group.error = trial.describe(&error);
                    return true;
                }
            }
            false
        });
        if pending.len() == n_pending {
            return Ok((args, pending));
        }
    }
}

fn report(
    name: &str,
    FlagGroup { flags, error }: &FlagGroup,
    settings: &mut ClusterSettings,
    inventory: &mut Inventory,
    policy: &LossPolicy<'_>,
) {
    let subject = flags.iter().map(|it| format!("--{it}")).collect::<Vec<_>>().join(" ");
    let protects = flags.iter().any(|it| is_protection(it));
    let reason = if protects && policy.keeps_rejected_settings && !policy.accepts(name) {
        format!("{error}; `kactor up` does not start until you correct that")
    } else {
        flags.iter().for_each(|it| settings.remove(it));
        format!("{error}; it is left out, so correct that and pass it to `kactor up`")
    };
    match protects {
        true => inventory.lose_protection(name, &subject, &reason),
        false => inventory.report(Outcome::WillNotWork, &subject, &reason),
    }
}
