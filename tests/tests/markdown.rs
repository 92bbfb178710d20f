//! Checks the Markdown files: links, anchors, line length, commit hashes, the README's commands and the page lists.

use std::collections::BTreeSet;
use std::path::Path;

use kactor_tests::tidy;

const COLUMNS_MAX: usize = 120;
const FORMATS_PAGE: &str = "docs/formats.md";
const INDEX_PAGE: &str = "docs/README.md";
const RELEASED_LINKS: &str = "tests/data/released/links.txt";
const SITE_SUMMARY: &str = "docs/site/SUMMARY.md";

/// The lines outside fenced code blocks, numbered from 1.
fn prose_lines(text: &str) -> Vec<(usize, &str)> {
    let mut in_code = false;
    let mut lines = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        } else if !in_code {
            lines.push((index + 1, line));
        }
    }
    lines
}

/// The anchor that GitHub generates from the line of a heading.
pub fn heading_slug(line: &str) -> String {
    let mut slug = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    slug.retain(|it| it.is_alphanumeric() || it == '-' || it == '_');
    slug
}

/// The anchors of a page. A repeated heading gets a numeric suffix.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose_lines(text).into_iter().filter(|(_, it)| it.starts_with('#')) {
        let slug = heading_slug(line);
        let (mut anchor, mut n_repeats) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            n_repeats += 1;
            anchor = format!("{slug}-{n_repeats}");
        }
    }
    anchors
}

fn relative_links(line: &str) -> Vec<&str> {
    let targets = line.split("](").skip(1).filter_map(|it| it.split_once(')'));
    targets.map(|(target, _)| target).filter(|it| !it.contains("://")).collect()
}

fn link_resolves(page: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    if anchor.is_empty() {
        return target.exists();
    }
    std::fs::read_to_string(target).is_ok_and(|it| anchors(&it).contains(anchor))
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut broken = Vec::new();
    for file in tidy::files(&["*.md"]) {
        let page = tidy::root().join(&file.path);
        for (number, line) in prose_lines(&file.text) {
            for link in relative_links(line).into_iter().filter(|it| !link_resolves(&page, it)) {
                broken.push(format!("{}:{number}: {link}", file.path));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn broken_links_are_detected() {
    let text = "# Drivers (CSI)\n```sh\n# a comment\n```\n## `up`\n## Up\n";
    assert_eq!(Vec::from_iter(anchors(text)), ["drivers-csi", "up", "up-1"]);
    assert_eq!(relative_links("[a](a.md#b), [c](https://example.com), [d](#e)"), ["a.md#b", "#e"]);
    let readme = tidy::root().join("README.md");
    assert!(link_resolves(&readme, "#kactor") && link_resolves(&readme, "docs/install.md#install"));
    for link in ["#missing", "docs/missing.md", "docs/install.md#missing"] {
        assert!(!link_resolves(&readme, link), "{link}");
    }
}

/// Returns the paths such as `docs/network.md#dns` in a text.
fn manual_paths(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"/.-_#".contains(it));
    let paths = words.filter(|it| it.starts_with("docs/") && it.contains(".md"));
    paths.map(|it| it.trim_end_matches('.'))
}

#[test]
fn pages_that_messages_and_releases_name_exist() {
    let sample = "see docs/a.md. Or (docs/b-c.md#d), but not /docs/e.md";
    assert_eq!(Vec::from_iter(manual_paths(sample)), ["docs/a.md", "docs/b-c.md#d"]);
    let readme = tidy::root().join("README.md");
    let mut broken = Vec::new();
    for file in tidy::files(&["*.rs", "*.yaml", "*.js", "cli/packaging", RELEASED_LINKS]) {
        if file.path != file!() {
            let missing = manual_paths(&file.text).filter(|it| !link_resolves(&readme, it));
            broken.extend(missing.map(|it| format!("{}: {it}", file.path)));
        }
    }
    assert!(tidy::root().join(RELEASED_LINKS).exists());
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn lines_outside_code_blocks_are_not_too_long() {
    let mut long = Vec::new();
    for file in tidy::files(&["*.md"]) {
        for (number, line) in prose_lines(&file.text) {
            if line.chars().count() > COLUMNS_MAX {
                long.push(format!("{}:{number}", file.path));
            }
        }
    }
    assert!(long.is_empty(), "longer than {COLUMNS_MAX} columns:\n{}", long.join("\n"));
}

#[test]
fn every_page_is_two_links_from_the_readme() {
    let links_to = |page: &str, target: &str| {
        let text = std::fs::read_to_string(tidy::root().join(page)).unwrap();
        text.lines().flat_map(relative_links).any(|it| it == target)
    };
    assert!(links_to("README.md", INDEX_PAGE), "README.md does not link to {INDEX_PAGE}");
    for page in tidy::files(&["docs/*.md"]) {
        let is_list = [INDEX_PAGE, SITE_SUMMARY].contains(&page.path.as_str());
        let name = page.path.trim_start_matches("docs/");
        assert!(is_list || links_to(INDEX_PAGE, name), "{INDEX_PAGE} does not link to {name}");
    }
}

#[test]
fn site_has_every_page() {
    let summary = tidy::root().join(SITE_SUMMARY);
    let text = std::fs::read_to_string(&summary).unwrap();
    let links = text.lines().flat_map(relative_links);
    let listed: Vec<_> =
        links.filter_map(|it| summary.with_file_name(it).canonicalize().ok()).collect();
    for page in tidy::files(&["docs/*.md", ".github/*.md", ":(glob)*.md"]) {
        let path = tidy::root().join(&page.path).canonicalize().unwrap();
        assert!(
            page.path == SITE_SUMMARY || listed.contains(&path),
            "add {} to {SITE_SUMMARY}",
            page.path
        );
    }
}

/// Whether a command has a word such as `URL` or `<name>`, which the reader would have to replace.
fn has_placeholder(command: &str) -> bool {
    let command = command.split(" #").next().unwrap_or_default();
    let is_capitals =
        |word: &str| word.len() > 1 && word.chars().all(|it| it.is_ascii_uppercase() || it == '_');
    command.contains(['<', '…'])
        || command.contains("...")
        || command.split([' ', '/', ':', '-']).any(is_capitals)
}

#[test]
fn readme_commands_have_no_placeholders() {
    for command in ["cargo install --git URL", "kactor why pod/NAME", "git clone <repository>"] {
        assert!(has_placeholder(command), "{command}");
    }
    let readme = std::fs::read_to_string(tidy::root().join("README.md")).unwrap();
    let mut commands: Vec<&str> = Vec::new();
    for (index, part) in readme.split("```").enumerate() {
        if index % 2 == 0 {
            commands.extend(part.split('`').skip(1).step_by(2).filter(|it| it.contains(' ')));
        } else if part.starts_with("console") {
            commands.extend(part.lines().filter(|it| it.starts_with(['#', '$'])));
        } else if part.starts_with("sh") {
            commands.extend(part.lines());
        }
    }
    assert!(commands.iter().any(|it| it.contains("cargo install")), "{commands:?}");
    commands.retain(|it| has_placeholder(it));
    assert!(commands.is_empty(), "a reader cannot paste these: {commands:?}");
}

/// Hyphens are part of a word, so that the suffix of a pod's name is not taken for a hash.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|it: char| !it.is_ascii_alphanumeric() && it != '-')
}

/// Numbers and words that consist only of hex letters do not count.
fn looks_like_commit(word: &str) -> bool {
    (7..=40).contains(&word.len())
        && word != "ed25519"
        && word.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
        && word.bytes().any(|it| it.is_ascii_digit())
        && word.bytes().any(|it| it.is_ascii_lowercase())
}

/// The numbers of the lines that name a commit. Sample output has other hex IDs, so only `known` commits count there.
fn lines_with_commits(text: &str, known: &BTreeSet<&str>) -> BTreeSet<usize> {
    let mut numbers = BTreeSet::new();
    for (index, line) in text.lines().enumerate() {
        if words(line).any(|it| known.contains(it)) {
            numbers.insert(index + 1);
        }
    }
    for (number, line) in prose_lines(text) {
        if words(line).any(looks_like_commit) {
            numbers.insert(number);
        }
    }
    numbers
}

#[test]
fn commit_hashes_are_detected() {
    let text = "since `0a1b2c3d/`\nin 1234567.\nweb-78f8b9fdf, ed25519, defaced, 2000000\n\
                ```\nuid 304ac79c\ngit show 1234567\n```\n";
    let numbers = lines_with_commits(text, &BTreeSet::from(["1234567"]));
    assert_eq!(Vec::from_iter(numbers), [1, 2, 6]);
}

#[test]
fn only_the_table_of_stored_formats_names_commits() {
    let page = std::fs::read_to_string(tidy::root().join(FORMATS_PAGE)).unwrap();
    let (_, rest) = page.split_once("\n## Stored formats\n").unwrap();
    let section = rest.split_once("\n## ").map_or(rest, |it| it.0);
    let known: BTreeSet<&str> = section
        .lines()
        .filter_map(|it| it.strip_suffix(" |")?.rsplit_once("| "))
        .map(|(_, last_cell)| last_cell)
        .filter(|it| it.len() >= 7 && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .collect();
    assert!(!known.is_empty(), "the last column of the table has no commits");
    let mut found = Vec::new();
    for file in tidy::files(&["*.md"]) {
        let text =
            if file.path == FORMATS_PAGE { file.text.replace(section, "") } else { file.text };
        for number in lines_with_commits(&text, &known) {
            found.push(format!("{}:{number}", file.path));
        }
    }
    assert!(found.is_empty(), "name a version instead of a commit:\n{}", found.join("\n"));
}
