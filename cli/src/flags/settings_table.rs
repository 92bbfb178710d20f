//! How long each setting of `kactor up` lasts, whether control hosts must agree on it, and how to unset it.
//!
//! The table drives `--unset` and the comparison between control hosts. The help, `kactor config` and the manual take
//! their text from it. Each component stores its own settings, and `tests/tests/configuration/scopes.rs` checks that it
//! does what the table says.

use clap::Arg;

#[cfg(test)]
mod manual;
mod rows;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The next start has the default again.
    Start,
    /// Saved in the data directory.
    Host,
    /// Stored in the cluster.
    Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unset {
    /// A start without the setting ends it.
    Omit,
    /// `--unset` stands for this value of the flag.
    Reset(&'static str),
    /// No value stands for "not set", so the code that saves the setting asks whether `--unset` names it.
    Forget,
    /// Only this command removes it.
    Command(&'static str),
    /// Holds the reason.
    Never(&'static str),
}

/// What the control hosts must agree on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agreement {
    /// The value, or the content of an input file.
    Value,
    /// Only whether it is set, because the file may hold credentials of one host.
    Presence,
}

#[derive(Debug, Clone, Copy)]
pub struct SettingRow {
    pub name: &'static str,
    pub scope: Scope,
    pub unset: Unset,
    pub agreement: Option<Agreement>,
    /// An exception to the scope, as a sentence without its period.
    pub note: Option<&'static str>,
}

const fn start(name: &'static str) -> SettingRow {
    SettingRow { name, scope: Scope::Start, unset: Unset::Omit, agreement: None, note: None }
}

const fn host(name: &'static str, unset: Unset) -> SettingRow {
    SettingRow { scope: Scope::Host, unset, ..start(name) }
}

const fn cluster(name: &'static str, unset: Unset) -> SettingRow {
    SettingRow { scope: Scope::Cluster, unset, ..start(name) }
}

/// `None` for a setting that only another version of kactor has.
pub fn find(name: &str) -> Option<&'static SettingRow> {
    rows::ROWS.iter().find(|it| it.name == name)
}

impl Scope {
    /// The value of `scope` in `kactor config -o json`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Host => "host",
            Self::Cluster => "cluster",
        }
    }

    fn sentence(self) -> &'static str {
        match self {
            Self::Start => "Applies to one start",
            Self::Host => "Saved on this host",
            Self::Cluster => "Stored in the cluster",
        }
    }
}

impl SettingRow {
    const fn equal(self) -> Self {
        Self { agreement: Some(Agreement::Value), ..self }
    }

    const fn equal_in_presence(self) -> Self {
        Self { agreement: Some(Agreement::Presence), ..self }
    }

    const fn noting(self, note: &'static str) -> Self {
        Self { note: Some(note), ..self }
    }

    /// Completes "To unset it:".
    pub fn how_to_unset(&self) -> String {
        match self.unset {
            Unset::Omit if self.scope == Scope::Cluster => {
                "omit it on each control host".to_owned()
            }
            Unset::Omit => "omit it".to_owned(),
            Unset::Reset(_) | Unset::Forget => format!("`--unset {}`", self.name),
            Unset::Command(command) => format!("`{command}`"),
            Unset::Never(reason) => format!("not possible, because {reason}"),
        }
    }

    /// Says in whole sentences how long the setting lasts and who must agree on it.
    pub fn describe_scope(&self) -> String {
        let equal = self.agreement.map(|_| self.agreement_sentence());
        let sentences = [Some(self.scope.sentence()), self.note, equal];
        sentences.into_iter().flatten().map(|it| format!("{it}.")).collect::<Vec<_>>().join(" ")
    }

    /// Those that last for one start configure the control plane. The others concern workers too.
    fn agreement_sentence(&self) -> &'static str {
        match self.scope {
            Scope::Start => "Must be the same on each control host",
            Scope::Host | Scope::Cluster => "Must be the same on all hosts",
        }
    }

    /// `None` for the usual case, which the help of `--unset` states once.
    fn help(&self) -> Option<String> {
        match self.scope {
            Scope::Start => self.agreement.map(|_| format!("{}.", self.agreement_sentence())),
            Scope::Host | Scope::Cluster => {
                Some(format!("{} To unset it: {}.", self.describe_scope(), self.how_to_unset()))
            }
        }
    }
}

/// Appends what the table says to the help of a flag of `kactor up`.
pub(super) fn add_to_help(flag: Arg) -> Arg {
    let Some(addition) = flag.get_long().and_then(find).and_then(SettingRow::help) else {
        return flag;
    };
    let own = flag.get_long_help().or(flag.get_help()).map(ToString::to_string).unwrap_or_default();
    flag.long_help(format!("{}. {addition}", own.trim_end_matches('.')))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::flags::Cli;

    #[test]
    fn every_flag_of_up_has_exactly_one_row() {
        let mut root = Cli::command();
        root.build();
        let flags = root.find_subcommand("up").unwrap().get_arguments().filter_map(Arg::get_long);
        let flags: Vec<&str> = flags.filter(|it| *it != "help").collect();
        for flag in &flags {
            let n_rows = rows::ROWS.iter().filter(|it| it.name == *flag).count();
            assert_eq!(n_rows, 1, "--{flag} needs one row in settings_table/rows.rs");
        }
        for row in rows::ROWS {
            assert!(flags.contains(&row.name), "`kactor up` has no flag --{}", row.name);
        }
    }
}
