//! Lays out the help for a newcomer: commands grouped by task, a short `up -h`, and tips for commands of other tools.
//!
//! The layout is applied only after clap has stopped parsing, so the REPL, the completions and the configuration file
//! see the plain definitions.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory};

use crate::flags::Cli;

/// Clap has no headings for subcommands.
const COMMAND_GROUPS: [(&str, &[&str]); 8] = [
    ("Run a cluster", &["up", "down", "cluster", "status", "kubeconfig", "ui", "config", "image"]),
    (
        "Manage hosts and keys",
        &["token", "promote", "demote", "leave", "upgrade", "certs", "rotate"],
    ),
    ("Find a problem", &["why", "top", "doctor", "trace", "links", "support-bundle"]),
    (
        "Preview, review and undo changes",
        &["whatif", "try", "fork", "history", "diff", "get", "undo"],
    ),
    (
        "Back up, recover and migrate",
        &["snapshot", "volume", "recover", "import", "takeover", "export"],
    ),
    ("Test operators and workloads", &["envtest", "chaos", "sim"]),
    (
        "Inspect kactor's internals",
        &[
            "repl",
            "actors",
            "queue",
            "requests",
            "decisions",
            "inspect",
            "mailbox",
            "tap",
            "dead",
            "raft",
            "checksum",
        ],
    ),
    ("Other commands", &["version", "completion", "help"]),
];

/// The flags that `up -h` lists, each with a summary that fits on its line.
const UP_SHORT_HELP: [(&str, &str); 10] = [
    ("demo", "Also run three sample pods and a Service"),
    ("join", "Join the cluster of this control host"),
    ("token", "With --join: a token from `kactor token create`"),
    ("token-file", "With --join: a file that holds the token"),
    ("runtime", "The container runtime. Default: embedded"),
    ("data-dir", "Directory for state, keys and pods"),
    ("listen", "Address for the API and hosts. Default: 0.0.0.0:6443"),
    ("kubeconfig", "Write the kubeconfig to this file"),
    ("node-name", "Name of the Node. Default: the hostname"),
    ("config", "A YAML file whose keys are the flags of this command"),
];

const UP_SHORT_FOOTER: &str = "Examples:
  kactor up --demo
  kactor up --join 192.0.2.1:6443 --token …

`kactor up --help` lists all flags and their defaults.";

/// Returns what to print for `error`, with which clap has stopped parsing `argv`. The exit code stays the same.
pub(super) fn improve(mut error: clap::Error, argv: &[OsString]) -> clap::Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            command_with_layout().try_get_matches_from(argv).err().unwrap_or(error)
        }
        ErrorKind::InvalidSubcommand => {
            if let Some(tip) = super::command_name(argv).and_then(tip_for_unknown_command) {
                // Similar spellings mislead here: clap offers `rotate` for `start`.
                error.remove(ContextKind::SuggestedSubcommand);
                error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            }
            error
        }
        ErrorKind::UnknownArgument if super::command_name(argv) == Some("cluster") => {
            let flag = error.get(ContextKind::InvalidArg).map(ToString::to_string);
            if let Some(tip) = flag.as_deref().and_then(tip_for_flag_of_kind) {
                // clap offers `--kubeconfig` for `--config`, also in the usage line.
                error.remove(ContextKind::SuggestedArg);
                error.remove(ContextKind::Usage);
                error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            }
            error
        }
        _ => error,
    }
}

fn tip_for_flag_of_kind(flag: &str) -> Option<&'static str> {
    Some(match flag {
        "--config" => "only `kactor cluster create` reads kind's configuration file",
        "--name" => "the name needs no flag, as in `kactor cluster create dev`",
        "--image" => "nodes need no image, because they run this kactor",
        "--wait" => "`create` and `start` always wait for the nodes, for at most --timeout SECONDS",
        _ => return None,
    })
}

fn tip_for_unknown_command(name: &str) -> Option<&'static str> {
    Some(match name {
        "start" => "run `kactor up`, or `systemctl start kactor` if it is installed as a service",
        "stop" => "run `kactor down`, or `systemctl stop kactor` if it is installed as a service",
        "apply" => "run `kubectl apply -f FILE`; `kactor whatif -f FILE` previews the result",
        _ => return None,
    })
}

fn command_with_layout() -> Command {
    let root = Cli::command();
    // Clap would copy the global flags only when it parses, which is too late to hide them.
    let global: Vec<Arg> = root.get_arguments().filter(|it| it.is_global_set()).cloned().collect();
    root.help_template(grouped_template()).mut_subcommand("up", |up| {
        let all_examples = up.get_after_help().cloned().unwrap_or_default();
        let up = up.args(global).mut_args(shorten_up_flag);
        up.after_help(UP_SHORT_FOOTER).after_long_help(all_examples)
    })
}

fn shorten_up_flag(flag: Arg) -> Arg {
    let Some((_, summary)) = UP_SHORT_HELP.iter().find(|it| flag.get_long() == Some(it.0)) else {
        return flag.hide_short_help(true);
    };
    let description = flag.get_long_help().or(flag.get_help()).cloned().unwrap_or_default();
    flag.help(*summary).long_help(description)
}

fn grouped_template() -> String {
    let mut root = Cli::command();
    root.build(); // This adds the `help` command.
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or_default();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in COMMAND_GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {}\n", first_clause(&about));
        }
    }
    template + &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}")
}

fn first_clause(text: &str) -> &str {
    let end = [". ", ": "].into_iter().filter_map(|it| text.find(it)).min();
    &text[..end.unwrap_or(text.len())]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::{parse, up_command};

    #[track_caller]
    fn output(line: &str, exit_code: i32) -> String {
        let error = parse(line.split(' ').map(OsString::from).collect()).unwrap_err();
        let error: clap::Error = error.downcast().unwrap();
        assert_eq!(error.exit_code(), exit_code, "{line}: {error}");
        error.to_string()
    }

    #[test]
    fn every_command_is_in_one_group() {
        let mut root = Cli::command();
        root.build();
        let visible = root.get_subcommands().filter(|it| !it.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped = COMMAND_GROUPS.map(|it| it.1).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn every_form_of_help_groups_the_commands() {
        for (line, code) in
            [("kactor --help", 0), ("kactor -h", 0), ("kactor help", 0), ("kactor", 2)]
        {
            let help = output(line, code);
            for part in ["\nRun a cluster:\n  up ", "\n  -V, --version", "\nExamples:\n"] {
                assert!(help.contains(part), "{line}: {help}");
            }
        }
    }

    #[test]
    fn verbose_follows_the_flags_of_a_command() {
        let help = output("kactor recover --help", 0);
        assert!(help.find("--verbose").unwrap() > help.find("--yes").unwrap(), "{help}");
    }

    #[test]
    fn short_help_of_up_fits_one_screen() {
        let help = output("kactor up -h", 0);
        let rows: usize = help.lines().map(|it| it.chars().count().div_ceil(80).max(1)).sum();
        assert!(rows < 24, "{rows} rows:\n{help}");
        for (flag, summary) in UP_SHORT_HELP {
            assert!(help.contains(summary), "--{flag} is missing:\n{help}");
        }
    }

    #[test]
    fn long_help_of_up_is_complete() {
        let plain = up_command().render_long_help().to_string();
        assert_eq!(output("kactor up --help", 0), plain);
    }

    #[test]
    fn flags_of_kind_get_their_replacement_and_no_similar_flag() {
        for (flags, tip) in [
            ("start --config kind.yaml", "only `kactor cluster create`"),
            ("delete --name dev", "needs no flag"),
            ("create --image kindest/node", "no image"),
            ("create --wait 60s", "--timeout"),
        ] {
            let message = output(&format!("kactor cluster {flags}"), 2);
            assert!(message.contains(tip) && message.matches("tip:").count() == 1, "{message}");
            assert!(!message.contains("--kubeconfig"), "{message}");
        }
    }

    #[test]
    fn commands_of_other_tools_point_to_the_right_one() {
        for (line, tip) in [
            ("kactor start", "run `kactor up`"),
            ("kactor -v stop", "run `kactor down`"),
            ("kactor apply -f web.yaml", "run `kubectl apply"),
            ("kactor statsu", "'status'"),
        ] {
            let message = output(line, 2);
            assert!(message.contains(tip) && message.matches("tip:").count() == 1, "{message}");
        }
        assert!(!output("kactor sim start", 2).contains("kactor up"));
    }
}
