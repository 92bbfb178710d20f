//! Writes the outcomes of runs as JUnit XML, which CI systems display: a test suite for each run, with a test case for
//! its scenario and one for each object that was measured or that fails the run.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use anyhow::Context;
use kactor_simulations::scenario::finding::FindingStatus;
use kactor_text::terminal::escape_lines;

use super::outcome::RunOutcome;

/// Beyond this size, a run is recorded with its failures, but without its output.
const DETAILS_BYTES_MAX: usize = 8 << 20;
const SCENARIO_CASE: &str = "scenario";

pub struct JunitReport<'a> {
    /// Without a file, nothing is kept.
    file: Option<&'a Path>,
    suites: String,
}

impl<'a> JunitReport<'a> {
    pub fn new(file: Option<&'a Path>) -> Self {
        Self { file, suites: String::new() }
    }

    pub fn add(&mut self, outcome: &RunOutcome) {
        if self.file.is_some() {
            self.write_suite(outcome).expect("a String accepts any text");
        }
    }

    pub fn write(&self) -> anyhow::Result<()> {
        let Some(file) = self.file else { return Ok(()) };
        let text = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n{}</testsuites>\n",
            self.suites
        );
        std::fs::write(file, text).with_context(|| format!("failed to write {}", file.display()))
    }

    fn write_suite(&mut self, outcome: &RunOutcome) -> std::fmt::Result {
        let (cases, out) = (failures_by_case(outcome), &mut self.suites);
        let suite = escape_xml(&format!("{}, seed {}", outcome.scenario, outcome.seed));
        let (n_cases, n_failed) = (cases.len(), cases.values().filter(|it| !it.is_empty()).count());
        let time = outcome.metrics.as_ref().map_or(0.0, |it| it.wall_seconds);
        writeln!(
            out,
            r#"<testsuite name="{suite}" tests="{n_cases}" failures="{n_failed}" time="{time:.3}">"#
        )?;
        for (name, failures) in cases {
            write!(out, r#"<testcase classname="{suite}" name="{}">"#, escape_xml(name))?;
            if let Some(first) = failures.first() {
                let message = escape_xml(first.lines().next().unwrap_or_default());
                let text = escape_xml(&format!(
                    "{}\nreplay: {}",
                    failures.join("\n"),
                    outcome.replay_command
                ));
                write!(out, r#"<failure message="{message}">{text}</failure>"#)?;
            }
            writeln!(out, "</testcase>")?;
        }
        if out.len() < DETAILS_BYTES_MAX {
            writeln!(out, "<system-out>{}</system-out>", escape_xml(&outcome.to_string()))?;
        }
        writeln!(out, "</testsuite>")
    }
}

fn failures_by_case(outcome: &RunOutcome) -> BTreeMap<&str, Vec<&str>> {
    let measured = outcome.survey.measured.iter().map(String::as_str);
    let mut cases: BTreeMap<&str, Vec<&str>> =
        measured.chain([SCENARIO_CASE]).map(|it| (it, Vec::new())).collect();
    let failed = outcome.survey.findings.iter().filter(|it| it.status == FindingStatus::Failed);
    let objects: BTreeMap<String, &str> =
        failed.filter_map(|it| Some((it.to_string(), it.objects.first()?.as_str()))).collect();
    for failure in &outcome.failures {
        cases
            .entry(objects.get(failure).copied().unwrap_or(SCENARIO_CASE))
            .or_default()
            .push(failure);
    }
    cases
}

/// XML 1.0 has no way to write most control characters, U+FFFE or U+FFFF, so they become visible escapes.
fn escape_xml(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for it in escape_lines(text).chars() {
        match it {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\u{fffe}' | '\u{ffff}' => escaped.extend(it.escape_unicode()),
            _ => escaped.push(it),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_text_stays_text() {
        let text = "a\"<b>&]]>\0\x1b\u{ffff}";
        let outcome = RunOutcome {
            scenario: text.to_owned(),
            failures: vec![text.to_owned()],
            replay_command: text.to_owned(),
            ..RunOutcome::default()
        };
        let mut report = JunitReport::new(Some(Path::new("a.xml")));
        report.add(&outcome);
        let escaped = r"a&quot;&lt;b&gt;&amp;]]&gt;\x00\x1b\u{ffff}";
        assert!(report.suites.contains(&format!("<failure message=\"{escaped}\">{escaped}\n")));
        assert!(report.suites.contains(r#"tests="1" failures="1""#), "{}", report.suites);
        assert!(
            !report.suites.contains("<b>") && !report.suites.contains(['\0', '\x1b', '\u{ffff}'])
        );
    }
}
