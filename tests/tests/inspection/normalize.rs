//! Normalizes command output by removing what varies between runs.
//!
//! Times, IDs, counts, sizes and addresses become placeholders. Runs of spaces collapse into one, because column widths
//! depend on the numbers. Repeated lines are dropped, because how often actors repeat a trace event depends on
//! scheduling.

/// These are null until an actor's first success or error.
const RESULT_FIELDS: [&str; 3] = [r#""lastSuccess":"#, r#""lastError":"#, r#""lastErrorAt":"#];
const COLUMNS_BEFORE_LAST_ERROR: usize = 8;

/// `names` maps generated object names to their placeholders.
pub fn normalize(text: &str, names: &[(String, String)]) -> String {
    let mut text = text.to_owned();
    for (name, placeholder) in names {
        text = text.replace(name, placeholder);
    }
    let mut lines: Vec<String> = Vec::new();
    let mut is_actor_table = false;
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        let mut words: Vec<String> = line.split_whitespace().map(normalize_word).collect();
        if words.first().is_some_and(|it| RESULT_FIELDS.contains(&it.as_str())) {
            words.truncate(1);
            words.push("ANY".to_owned());
        }
        is_actor_table &= !line.starts_with("> ") && words.len() >= COLUMNS_BEFORE_LAST_ERROR;
        if is_actor_table {
            words.truncate(COLUMNS_BEFORE_LAST_ERROR);
        }
        is_actor_table |= line.trim_end().ends_with("LAST-ERROR");
        let line = format!("{}{}", &line[..indent], join(&words));
        if line.starts_with("> ") || line.is_empty() || !is_repeated_line(&lines, &line) {
            lines.push(line);
        }
    }
    lines.join("\n") + "\n"
}

/// Whether the line has occurred since the last prompt.
fn is_repeated_line(lines: &[String], line: &str) -> bool {
    lines.iter().rev().take_while(|it| !it.starts_with("> ")).any(|it| it == line)
}

/// Joins the words, merging a number and its unit into one placeholder.
fn join(words: &[String]) -> String {
    let mut out: Vec<&str> = Vec::new();
    for word in words {
        let unit = ["B", "KiB", "MiB", "GiB", "ms", "B;", "KiB;", "MiB;", "ms,", "ms;"];
        if unit.contains(&word.as_str()) && out.last() == Some(&"N") {
            out.pop();
            out.push(match word.chars().last() {
                Some(';') => "SIZE;",
                Some(',') => "SIZE,",
                _ => "SIZE",
            });
        } else {
            out.push(word);
        }
    }
    out.join(" ")
}

fn normalize_word(word: &str) -> String {
    let trimmed = word.trim_end_matches([',', ';', ')', ':', '"', ']']);
    let (token, suffix) = (trimmed.trim_start_matches(['(', '"', '[']), &word[trimmed.len()..]);
    let prefix = &trimmed[..trimmed.len() - token.len()];
    format!("{prefix}{}{suffix}", placeholder_for(token))
}

fn placeholder_for(token: &str) -> &str {
    let digits = |it: &str| !it.is_empty() && it.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    let hex = |it: &str| it.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    let is_uuid = token.len() == 36 && token.split('-').all(hex);
    // Check this before numbers: a checksum may consist of digits only.
    if token.len() == 16 && hex(token) {
        return "HEX";
    }
    if digits(token) {
        return match token.matches('.').count() {
            3 => "IP",
            _ => "N",
        };
    }
    if token.len() >= 20 && token.ends_with('Z') && token.as_bytes()[4] == b'-' {
        return "TIME";
    }
    if is_uuid {
        return "UID";
    }
    match token.split_once('/') {
        Some((left, right)) if digits(left) && digits(right) => "N/N",
        _ if token.starts_with(|it: char| it.is_ascii_digit())
            && token.ends_with(['s', 'm', 'h', 'd'])
            && token.bytes().all(|b| b.is_ascii_digit() || b"smhd".contains(&b)) =>
        {
            "DURATION"
        }
        _ => token,
    }
}

#[test]
fn replaces_variable_parts_and_keeps_the_rest() {
    let names = [("web-7f9c-x2".to_owned(), "web-HASH-POD".to_owned())];
    let text = "> why pod/web-7f9c-x2\nAT                    WHO\n2026-11-21T15:27:17Z  api (revision 17)\n\
                2026-11-21T15:27:19Z  api (revision 18)\n  10.0.0.1  1.5 KiB; 3/256  1m2s  00c0ffee00c0ffee, 1234567890123456\n";
    let expected =
        "> why pod/web-HASH-POD\nAT WHO\nTIME api (revision N)\n  IP SIZE; N/N DURATION HEX, HEX\n";
    assert_eq!(normalize(text, &names), expected);
}

#[test]
fn output_is_the_same_before_and_after_the_first_result() {
    let output = |error: &str, time: &str| {
        let row = format!("store Store Running Raft 0/9 1 1 0 {error}");
        normalize(&format!("ACTOR LAST-ERROR\n{row}\n\"lastSuccess\": {time},\n"), &[])
    };
    assert_eq!(output("", "null"), output("no leader", "\"2026-11-21T15:27:17Z\""));
}
