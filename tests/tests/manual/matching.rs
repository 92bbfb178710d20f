//! Compares a command's output with what a page shows, word by word, so that a page may wrap long lines.

use std::collections::BTreeMap;

const OMISSION: &str = "…";
/// A shorter value, such as a count, is not copied into later commands.
const COPIED_CHARS_MIN: usize = 3;

/// Maps the words of a page that vary from run to run, such as a token, to their values in this run.
pub type Values = BTreeMap<String, String>;

fn without_punctuation(word: &str) -> &str {
    word.trim_matches(['`', '(', ')', ',', '.', ':', ';'])
}

/// A word with a digit is a time, an address or a generated name, and matches any word. Names of hosts and counts such
/// as `3 of 3` and `1/1` must be equal.
fn varies(words: &[&str], index: usize) -> bool {
    let word = without_punctuation(words[index]);
    let is_digit = |text: &str| text.len() == 1 && text.bytes().all(|it| it.is_ascii_digit());
    let is_host = word.split_once('-').is_some_and(|(_, number)| is_digit(number));
    let is_fraction = word.split_once('/').is_some_and(|(a, b)| is_digit(a) && is_digit(b));
    let is_beside_of = words[index.saturating_sub(1)..].iter().take(3).any(|it| *it == "of");
    let is_count = is_fraction || (is_digit(word) && is_beside_of);
    word.bytes().any(|it| it.is_ascii_digit()) && !is_host && !is_count
}

fn word_matches(shown: &[&str], index: usize, actual: &str) -> bool {
    let prefix = shown[index].strip_suffix(OMISSION);
    shown[index] == actual
        || varies(shown, index)
        || prefix.is_some_and(|it| actual.starts_with(it))
}

/// Returns `None` unless `shown` is the whole output. `…` stands for any words, or for the rest of a word.
pub fn match_output(shown: &str, actual: &str) -> Option<Values> {
    let shown: Vec<&str> = shown.split_whitespace().collect();
    let actual: Vec<&str> = actual.split_whitespace().collect();
    let mut pairs = BTreeMap::new();
    // The positions after the last omission. On a mismatch, that omission takes one more word.
    let (mut next, mut resume) = ((0, 0), None);
    while next.1 < actual.len() {
        if shown.get(next.0) == Some(&OMISSION) {
            next.0 += 1;
            resume = Some(next);
        } else if next.0 < shown.len() && word_matches(&shown, next.0, actual[next.1]) {
            pairs.insert(next.0, actual[next.1]);
            next = (next.0 + 1, next.1 + 1);
        } else {
            next = resume.map(|(shown, actual)| (shown, actual + 1))?;
            resume = Some(next);
        }
    }
    if !shown[next.0..].iter().all(|it| *it == OMISSION) {
        return None;
    }
    let varying = pairs.into_iter().filter(|(index, _)| varies(&shown, *index));
    let values = varying.map(|(index, it)| [shown[index], it].map(without_punctuation));
    let copied = values.filter(|[word, _]| word.chars().count() >= COPIED_CHARS_MIN);
    Some(copied.map(|[word, value]| (word.to_owned(), value.to_owned())).collect())
}

/// Replaces the words and file names that a reader would copy from earlier output.
pub fn fill_in(command: &str, values: &Values) -> String {
    let words = command.split(' ').map(|word| {
        let (directory, name) = word.split_at(word.rfind('/').map_or(0, |it| it + 1));
        format!("{directory}{}", values.get(name).map_or(name, String::as_str))
    });
    Vec::from_iter(words).join(" ")
}

#[test]
fn output_must_match_apart_from_omissions_and_varying_words() {
    for (shown, actual, is_match) in [
        ("a b\n  c", "a b c\n", true),
        ("", "", true),
        ("", "a", false),
        ("a", "a b", false),
        ("b", "a b", false),
        ("a b", "b a", false),
        ("… b c …", "a b b c", true),
        ("… b c …", "a b d c", false),
        ("a …", "a", true),
        ("a … b", "a", false),
        ("ab…", "abc", true),
        ("ab…", "acb", false),
        ("took 1.5s", "took 20ms", true),
        ("host-1, ready", "host-2, ready", false),
        ("3 of 3 pods", "0 of 3 pods", false),
        ("web 1/1", "web 0/1", false),
    ] {
        assert_eq!(match_output(shown, actual).is_some(), is_match, "{shown:?}, {actual:?}");
    }
}

#[test]
fn later_commands_get_the_values_of_this_run() {
    let values = match_output("… `--token 03c6…` for 2 hosts", "run `--token beef` for 3 hosts");
    let command = fill_in("up --token 03c6… --uses 2 /a/03c6…", &values.unwrap());
    assert_eq!(command, "up --token beef --uses 2 /a/beef");
}
