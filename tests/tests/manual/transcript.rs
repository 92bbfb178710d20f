//! Parses transcripts: the `console` blocks of a page, and the files of the cases.

use crate::markdown::heading_slug;

/// A command, with the output that is shown for it.
#[derive(Debug, PartialEq)]
pub struct Step {
    /// Starts at 0. A prompt without a name is the first host's.
    pub host: usize,
    pub command: String,
    pub shown: String,
}

/// Something that happens to a machine, and that no command causes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MachineEvent {
    /// The data directory gets a disk of its own.
    AttachDisk { mib: u64 },
    /// kactor and the pods are killed.
    PowerOff,
    /// The log of the stopped host gets an entry that cannot be applied.
    BreakLog,
}

#[derive(Debug, PartialEq)]
pub enum Entry {
    Step(Step),
    /// The name of another file among the cases.
    Include(String),
    /// `PAGE` or `PAGE#ANCHOR`.
    Follow(String),
    Event {
        host: usize,
        event: MachineEvent,
    },
}

/// The part of a page from one heading to the next.
pub struct Section {
    pub anchor: String,
    pub entries: Vec<Entry>,
}

fn parse_host(name: &str) -> Option<usize> {
    name.strip_prefix("host-")?.parse::<usize>().ok()?.checked_sub(1)
}

fn parse_prompt(line: &str) -> Option<Step> {
    let (prompt, command) = line.split_once(' ')?;
    let host = match prompt {
        "#" | "$" => 0,
        _ => parse_host(prompt.strip_suffix('#')?)?,
    };
    Some(Step { host, command: command.to_owned(), shown: String::new() })
}

fn parse_directive(line: &str) -> Option<Entry> {
    let on = |host: &str, event| Some(Entry::Event { host: parse_host(host)?, event });
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["@include", name] => Some(Entry::Include(name.to_owned())),
        ["@follow", link] => Some(Entry::Follow(link.to_owned())),
        ["@disk", host, mib] => on(host, MachineEvent::AttachDisk { mib: mib.parse().ok()? }),
        ["@power-off", host] => on(host, MachineEvent::PowerOff),
        ["@break-log", host] => on(host, MachineEvent::BreakLog),
        _ => None,
    }
}

pub fn parse(text: &str) -> Vec<Entry> {
    let mut entries = Vec::new();
    for line in text.lines().filter(|it| !it.is_empty() && !it.starts_with("//")) {
        if line.starts_with('@') && !line.starts_with("@@") {
            entries.push(parse_directive(line).unwrap_or_else(|| panic!("invalid line: {line}")));
        } else if let Some(step) = parse_prompt(line) {
            entries.push(Entry::Step(step));
        } else {
            let Some(Entry::Step(step)) = entries.last_mut() else {
                panic!("output without a command: {line}");
            };
            let is_continued = step.command.ends_with('\\');
            let text = if is_continued { &mut step.command } else { &mut step.shown };
            text.push('\n');
            text.push_str(line);
        }
    }
    entries
}

pub fn sections(page: &str) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            sections.push(Section { anchor: heading_slug(line), entries: Vec::new() });
        } else if let Some(language) = line.trim_start().strip_prefix("```") {
            let indentation = line.len() - line.trim_start().len();
            let block = lines.by_ref().take_while(|it| it.trim() != "```");
            let block: Vec<&str> = block.map(|it| it.get(indentation..).unwrap_or("")).collect();
            if language == "console" {
                sections.last_mut().unwrap().entries.extend(parse(&block.join("\n")));
            }
        }
    }
    sections
}

#[test]
fn only_console_blocks_have_steps() {
    let page = "# A `b`\n```sh\n# comment\n```\n## C\n1. Run:\n\n   ```console\n   host-2# one \\\n     \
                two\n   output\n\n   more\n   $ three\n   ```\n";
    let step = |host, command: &str, shown: &str| {
        Entry::Step(Step { host, command: command.to_owned(), shown: shown.to_owned() })
    };
    let sections = sections(page);
    assert_eq!(Vec::from_iter(sections.iter().map(|it| &it.anchor)), ["a-b", "c"]);
    assert!(sections[0].entries.is_empty());
    assert_eq!(
        sections[1].entries,
        [step(1, "one \\\n  two", "\noutput\nmore"), step(0, "three", "")]
    );
}
