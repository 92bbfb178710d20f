//! `kactor completion`: clap's script for a shell, which also offers the names of local clusters.

use clap::CommandFactory;
use clap_complete::Shell;

use crate::flags::Cli;

/// It runs at each completion, and means the same in all three shells.
const LIST_CLUSTERS: &str = "kactor cluster list 2>/dev/null | tail -n +2 | cut -d\" \" -f1";
/// The end of `ClusterArg`'s specification in the script for zsh.
const ZSH_ARGUMENT: &str = r"name -- The cluster'\''s name:";

pub fn script(shell: Shell) -> String {
    let mut bytes = Vec::new();
    clap_complete::generate(shell, &mut visible_commands(), "kactor", &mut bytes);
    let (script, commands) = (String::from_utf8_lossy(&bytes), commands_with_cluster().join(" "));
    match shell {
        Shell::Bash => format!(
            r#"{script}
_kactor_with_clusters() {{
    if [[ $COMP_CWORD == 3 && ${{COMP_WORDS[1]}} == cluster && " {commands} " == *" $3 "* && $2 != -* ]]; then
        COMPREPLY=($(compgen -W "$({LIST_CLUSTERS})" -- "$2"))
    else
        _kactor "$@"
    fi
}}
complete -F _kactor_with_clusters -o bashdefault -o default kactor
"#
        ),
        Shell::Fish => format!(
            "{script}complete -c kactor -n '__fish_seen_subcommand_from cluster; and __fish_seen_subcommand_from \
             {commands}' -f -a '({LIST_CLUSTERS})'\n"
        ),
        Shell::Zsh => script.replace(
            &format!("{ZSH_ARGUMENT}_default"),
            &format!("{ZSH_ARGUMENT}{{compadd -- $({LIST_CLUSTERS})}}"),
        ),
        _ => script.into_owned(),
    }
}

/// The command line without hidden commands, which completion scripts would otherwise offer.
fn visible_commands() -> clap::Command {
    let all = Cli::command();
    clap::Command::new("kactor")
        .args(all.get_arguments().cloned())
        .subcommands(all.get_subcommands().filter(|it| !it.is_hide_set()).cloned())
}

/// The subcommands of `kactor cluster` that take an existing cluster.
fn commands_with_cluster() -> Vec<String> {
    let all = Cli::command();
    let commands = all.find_subcommand("cluster").into_iter().flat_map(|it| it.get_subcommands());
    let takes_cluster = |it: &&clap::Command| it.get_groups().any(|it| it.get_id() == "ClusterArg");
    commands.filter(takes_cluster).map(|it| it.get_name().to_owned()).collect()
}
