//! The session of `docs/sim-debug.md`, whose commands are typed at the debugger's prompt and not in a shell.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use kactor_tests::harness::binary;

use super::matching::{Values, fill_in, match_output};
use super::read;

const PAGE: &str = "docs/sim-debug.md";
const PROMPT_END: &str = " leader> ";
const DEBUG: &str = "sim debug scenario.yaml --seed 7";

fn blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    page.split("```").filter_map(move |it| it.strip_prefix(language)?.strip_prefix('\n'))
}

/// Writes the page's files. Each names itself in its first line.
fn example_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for file in blocks(&read(PAGE), "yaml") {
        let name = file.lines().next().unwrap().strip_prefix("# ").unwrap();
        std::fs::write(dir.path().join(name), file).unwrap();
    }
    dir
}

/// Returns whether it succeeded, and what it printed.
fn kactor(dir: &Path, arguments: &str, input: &str) -> (bool, String) {
    let mut command = Command::new(binary::kactor());
    command.args(arguments.split(' ')).current_dir(dir);
    let pipe = Stdio::piped;
    let mut child = command.stdin(pipe()).stdout(pipe()).stderr(pipe()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn session_prints_what_the_page_shows() {
    let (page, dir) = (read(PAGE), example_dir());
    let mut steps: Vec<(&str, String)> = Vec::new();
    for line in blocks(&page, "console").flat_map(str::lines) {
        match line.starts_with("$ ") || line.contains(PROMPT_END) {
            true => steps.push((line, String::new())),
            false => steps.last_mut().unwrap().1.extend([line, "\n"]),
        }
    }
    assert_eq!(steps.len(), 6);
    let (mut typed, mut printed, mut values) = (String::new(), String::new(), Values::new());
    for (line, shown) in steps {
        let output = match line.split_once(PROMPT_END) {
            None => {
                printed = kactor(dir.path(), line.strip_prefix("$ kactor ").unwrap(), "").1;
                printed.clone()
            }
            // A command may need a name from the last output, so the session is repeated with one more command.
            Some((_, command)) => {
                typed += &format!("{}\n", fill_in(command, &values));
                let before = std::mem::replace(&mut printed, kactor(dir.path(), DEBUG, &typed).1);
                printed.strip_prefix(&before).unwrap().to_owned()
            }
        };
        // This generated name has no digit, which would let it vary.
        let job_pod = |text: &str| {
            text.split_whitespace().find(|it| it.starts_with("report-")).map(str::to_owned)
        };
        let names = job_pod(&shown).zip(job_pod(&output));
        let shown = names.iter().fold(shown, |text, (old, new)| text.replace(old, new));
        assert!(match_output(&shown, &output).is_some(), "{line}\n{shown}\nprinted:\n{output}");
        values.extend(names);
    }
}

/// Each stop compares the replay with the first run.
#[test]
fn stopping_does_not_change_the_run() {
    let (is_success, output) = kactor(example_dir().path(), DEBUG, &"step 7ms\n".repeat(30));
    assert!(is_success, "{output}");
}
