//! The commands of `kactor sim debug`: those of the REPL that a simulation can answer, and those that move.

use std::time::Duration;

use clap::{Command, FromArgMatches, Subcommand};
use kactor_simulations::parse_duration;

use crate::commands::repl::grammar::{Grammar, split_words};
use crate::flags::history::ObjectFormat;
use crate::flags::{InspectCommand, OutputFormat};

/// They need time to pass, or the real connections.
const UNAVAILABLE: [&str; 4] = ["tap", "checksum", "links", "certs"];

#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is only one value at a time")]
pub enum DebugCommand {
    #[command(flatten)]
    Move(Move),
    /// List the last events: faults, changes, leaders, writes and containers.
    Events {
        /// List only the events in which a word starts with this text.
        #[arg(value_name = "TEXT")]
        words: Vec<String>,
        /// How many to list.
        #[arg(short = 'n', long, default_value = "20")]
        count: usize,
    },
    /// Choose the control host that answers, and whose copy of the store is read.
    Host {
        /// A name such as c2, or `leader`.
        name: String,
    },
    #[command(flatten)]
    Look(Look),
}

#[derive(Debug, Subcommand)]
pub enum Move {
    /// Go forward to the next event, or by a time.
    Step {
        /// A time such as 5s.
        #[arg(value_parser = parse_duration)]
        time: Option<Duration>,
    },
    /// Go back to the previous event, or by a time.
    Back {
        /// A time such as 5s.
        #[arg(value_parser = parse_duration)]
        time: Option<Duration>,
    },
    /// Go to a time, to the next event that contains a text, to `violation` or to `end`.
    Until {
        #[arg(required = true, value_name = "TIME|TEXT")]
        words: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is only one value at a time")]
pub enum Look {
    /// Print an object, or list those of a kind.
    Get {
        /// KIND, KIND/NAME or KIND/NAMESPACE/NAME.
        object: String,
        /// The namespace of an object that is named without one.
        #[arg(short, long, default_value = "default")]
        namespace: String,
        /// Output format. Default: a table for a kind, and yaml for an object.
        #[arg(short, long, value_enum)]
        output: Option<ObjectFormat>,
    },
    /// Show the host's health, and the problems that it reports.
    Status {
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: OutputFormat,
    },
    #[command(flatten)]
    Inspection(InspectCommand),
}

pub fn grammar() -> Grammar {
    let root = DebugCommand::augment_subcommands(Grammar::empty_root());
    let hide_connection_flags = |command: Command| {
        command.mut_args(|it| {
            let is_hidden = ["data_dir", "kubeconfig", "context"].contains(&it.get_id().as_str());
            it.hide(is_hidden)
        })
    };
    let hide = |it: Command| {
        let is_hidden = UNAVAILABLE.contains(&it.get_name());
        hide_connection_flags(it).hide(is_hidden)
    };
    Grammar { root: root.mut_subcommands(hide) }
}

/// Returns `None` for a request for help, which it prints.
pub fn parse(grammar: &Grammar, line: &str) -> anyhow::Result<Option<DebugCommand>> {
    let matches = match grammar.root.clone().try_get_matches_from(split_words(line)?) {
        Err(help) if !help.use_stderr() => return Ok(help.print().map(|()| None)?),
        Err(usage) => {
            anyhow::bail!("{}", usage.to_string().trim_start_matches("error: ").trim_end())
        }
        Ok(matches) => matches,
    };
    if let Some(name) = matches.subcommand_name().filter(|it| UNAVAILABLE.contains(it)) {
        anyhow::bail!("`{name}` does not work in a simulation");
    }
    let command = DebugCommand::from_arg_matches(&matches)?;
    if let DebugCommand::Look(Look::Inspection(it)) = &command {
        let connect = it.connect();
        anyhow::ensure!(
            connect.data_dir.is_none() && !connect.remote.is_remote(),
            "these commands look only at the simulated cluster"
        );
        let is_watch = matches!(it, InspectCommand::Top { watch: true, .. });
        anyhow::ensure!(!is_watch, "nothing changes while the simulation is stopped; omit --watch");
    }
    Ok(Some(command))
}
