//! Generates `docs/reference.md` from the command-line definitions, and checks that the file is up to date.

use clap::{Arg, Command, CommandFactory};

use super::Cli;

const COLUMNS_MAX: usize = 120;

const INTRODUCTION: &str = "# Command reference

All commands and flags of `kactor`. `kactor COMMAND --help` prints the same text.

<!-- Generated from cli/src/flags. To update: UPDATE_EXPECT=1 cargo test --workspace reference_is_up_to_date -->
";

#[test]
fn reference_is_up_to_date() {
    let mut cli = Cli::command();
    cli.build();
    let mut page = INTRODUCTION.to_owned();
    write_command(&mut page, &cli, "kactor");
    for line in page.lines() {
        assert!(line.chars().count() <= COLUMNS_MAX, "too long: {line}");
    }
    expect_test::expect_file!["../../../docs/reference.md"].assert_eq(&page);
}

/// Writes the section of a command, then those of its subcommands. `path` is, for example, `kactor token create`.
fn write_command(page: &mut String, command: &Command, path: &str) {
    let is_root = !path.contains(' ');
    page.push_str(&format!("\n## {path}\n"));
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        page.push_str(&format!("\n{}", wrap("", "", &sentence(about))));
    }
    let usage = command.clone().render_usage().to_string();
    page.push_str(&code_block(usage.trim_start_matches("Usage:")));

    let subcommands: Vec<&Command> = command
        .get_subcommands()
        .filter(|it| !it.is_hide_set() && it.get_name() != "help")
        .collect();
    if !subcommands.is_empty() {
        page.push_str("\nCommands:\n\n");
    }
    for it in &subcommands {
        let (name, about) = (it.get_name(), it.get_about().map(sentence).unwrap_or_default());
        let anchor = format!("{path}-{name}").replace(' ', "-");
        page.push_str(&wrap("- ", "  ", &format!("[`{name}`](#{anchor}): {about}")));
    }

    // Flags that every command has are listed only once.
    let is_listed = |it: &&Arg| {
        !it.is_hide_set() && (is_root || !(it.is_global_set() || it.get_id() == "help"))
    };
    write_arguments(page, command.get_arguments().filter(is_listed).collect());
    if let Some(text) = command.get_after_help() {
        write_notes_and_examples(page, &text.to_string());
    }
    for it in subcommands {
        write_command(page, it, &format!("{path} {}", it.get_name()));
    }
}

/// Writes one list per heading, in the order of `--help`.
fn write_arguments(page: &mut String, mut arguments: Vec<&Arg>) {
    while let Some(first) = arguments.first().copied() {
        let heading = first.get_help_heading();
        page.push_str(&format!("\n{}:\n\n", heading.unwrap_or("Arguments and flags")));
        for it in arguments.extract_if(.., |it| it.get_help_heading() == heading) {
            write_argument(page, it);
        }
    }
}

fn write_argument(page: &mut String, argument: &Arg) {
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    let short = short.map(|it| format!("-{it}, ")).unwrap_or_default();
    let mut details: Vec<String> =
        argument.get_long_help().or(argument.get_help()).map(sentence).into_iter().collect();
    let values = argument.get_possible_values();
    let are_described = values.iter().any(|it| it.get_help().is_some());
    if !values.is_empty() && !are_described {
        let names: Vec<String> = values.iter().map(|it| format!("`{}`", it.get_name())).collect();
        details.push(format!("Values: {}.", names.join(", ")));
    }
    if argument.get_action().takes_values() {
        let defaults = argument.get_default_values().iter().filter(|it| !it.is_empty());
        details.extend(defaults.map(|it| format!("Default: `{}`.", it.to_string_lossy())));
    }
    let aliases = argument.get_all_aliases().unwrap_or_default();
    details.extend(aliases.iter().map(|it| format!("Alias: `--{it}`.")));
    let colon = if details.is_empty() { "" } else { ":" };
    page.push_str(&wrap("- ", "  ", &format!("`{short}{argument}`{colon} {}", details.join(" "))));
    for it in &values {
        if let Some(help) = it.get_help() {
            page.push_str(&wrap(
                "  - ",
                "    ",
                &format!("`{}`: {}", it.get_name(), sentence(help)),
            ));
        }
    }
}

/// A command's `after_help` is optional prose, followed by `Example:` or `Examples:`.
fn write_notes_and_examples(page: &mut String, text: &str) {
    let split = text.split_once("Examples:").or_else(|| text.split_once("Example:"));
    let (notes, examples) = split.unwrap_or((text, ""));
    if !notes.is_empty() {
        page.push_str(&format!("\n{}", wrap("", "", notes)));
    }
    if !examples.is_empty() {
        page.push_str(&format!("\nExamples:\n{}", code_block(examples)));
    }
}

fn code_block(text: &str) -> String {
    let mut block = "\n```text\n".to_owned();
    for line in text.trim().lines().map(str::trim) {
        match line.chars().count() <= COLUMNS_MAX {
            true => block.push_str(&format!("{line}\n")),
            false => block.push_str(&wrap("", "    ", line)),
        }
    }
    block + "```\n"
}

/// Restores the final period, which clap removes from one-paragraph help.
fn sentence(text: &clap::builder::StyledStr) -> String {
    format!("{}.", text.to_string().trim_end().trim_end_matches('.'))
}

/// Fills lines with the words of `text`. The first line starts with `marker`, the others with `indent`.
pub(super) fn wrap(marker: &str, indent: &str, text: &str) -> String {
    let (mut lines, mut line, mut separator) = (String::new(), marker.to_owned(), "");
    for word in text.split_whitespace() {
        if format!("{line}{separator}{word}").chars().count() > COLUMNS_MAX {
            lines.push_str(&format!("{line}\n"));
            (line, separator) = (indent.to_owned(), "");
        }
        line.push_str(separator);
        line.push_str(word);
        separator = " ";
    }
    format!("{lines}{line}\n")
}
