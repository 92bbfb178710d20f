//! A strict parser for the Prometheus text format, version 0.0.4. It rejects anything that a scraper might reject.
//!
//! It is stricter than scrapers: every family has HELP and TYPE before its samples, its samples are contiguous and
//! unique, counters end in `_total` and are never negative, and the page ends with a newline.

use std::collections::{BTreeMap, BTreeSet};

/// One sample with its labels.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample {
    pub labels: BTreeMap<String, String>,
    pub value: f64,
    pub timestamp_ms: Option<i64>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct MetricFamily {
    pub metric_type: String,
    pub samples: Vec<Sample>,
}

/// A scraped page, keyed by family name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MetricsPage {
    pub families: BTreeMap<String, MetricFamily>,
}

const METRIC_TYPES: [&str; 4] = ["counter", "gauge", "histogram", "summary"];

impl MetricsPage {
    /// Parses a page. The error names the invalid line and the reason.
    pub fn parse(text: &str) -> Result<Self, String> {
        if !text.is_empty() && !text.ends_with('\n') {
            return Err("missing final newline".to_owned());
        }
        let mut page = MetricsPage::default();
        let (mut last_help, mut current) = (None, String::new());
        for (index, line) in text.lines().enumerate() {
            let error = |reason: &str| format!("line {}: {reason}: {line:?}", index + 1);
            if let Some(help) = line.strip_prefix("# HELP ") {
                let (name, text) =
                    help.split_once(' ').ok_or_else(|| error("HELP line without text"))?;
                if text.trim().is_empty() {
                    return Err(error("HELP line with empty text"));
                }
                last_help = Some(name.to_owned());
            } else if let Some(kind) = line.strip_prefix("# TYPE ") {
                let (name, kind) =
                    kind.split_once(' ').ok_or_else(|| error("TYPE line without a metric type"))?;
                if last_help.take().as_deref() != Some(name) {
                    return Err(error("TYPE without a preceding HELP for this family"));
                }
                page.start_family(name, kind).map_err(|it| error(&it))?;
                current = name.to_owned();
            } else {
                let (name, sample) = parse_sample(line).map_err(|it| error(&it))?;
                page.add(&current, &name, sample).map_err(|it| error(&it))?;
            }
        }
        match page.families.iter().find(|(_, it)| it.samples.is_empty()) {
            Some((name, _)) => Err(format!("the family {name} has no samples")),
            None => Ok(page),
        }
    }

    fn start_family(&mut self, name: &str, metric_type: &str) -> Result<(), String> {
        check_name(name)?;
        if !METRIC_TYPES.contains(&metric_type) {
            return Err(format!("unknown metric type {metric_type}"));
        }
        // `kubelet_evictions` is exempt, because the upstream kubelet uses that name.
        if metric_type == "counter" && !name.ends_with("_total") && name != "kubelet_evictions" {
            return Err("a counter's name must end with _total".to_owned());
        }
        let family = MetricFamily { metric_type: metric_type.to_owned(), samples: Vec::new() };
        match self.families.insert(name.to_owned(), family) {
            Some(_) => Err("duplicate family".to_owned()),
            None => Ok(()),
        }
    }

    fn add(&mut self, family: &str, name: &str, mut sample: Sample) -> Result<(), String> {
        let it = self.families.get_mut(family).ok_or("sample before any family")?;
        let suffix = name.strip_prefix(family).ok_or("sample of another family")?;
        let has_valid_suffix = match it.metric_type.as_str() {
            "histogram" => ["_bucket", "_sum", "_count"].contains(&suffix),
            "summary" => ["", "_sum", "_count"].contains(&suffix),
            _ => suffix.is_empty(),
        };
        if !has_valid_suffix {
            return Err(format!("{name} is not a sample of the {} {family}", it.metric_type));
        }
        if it.metric_type == "counter" && (sample.value < 0.0 || !sample.value.is_finite()) {
            return Err("a counter must be finite and not negative".to_owned());
        }
        if !suffix.is_empty() {
            sample.labels.insert("__part__".to_owned(), suffix.to_owned());
        }
        if it.samples.iter().any(|other| other.labels == sample.labels) {
            return Err("duplicate sample".to_owned());
        }
        it.samples.push(sample);
        Ok(())
    }

    /// Returns the samples of a family that have all these labels.
    pub fn samples(&self, family: &str, labels: &[(&str, &str)]) -> Vec<&Sample> {
        let samples = self.families.get(family).into_iter().flat_map(|it| &it.samples);
        let has_label = |sample: &Sample, (name, value): &(&str, &str)| {
            sample.labels.get(*name).is_some_and(|it| it == value)
        };
        samples.filter(|sample| labels.iter().all(|it| has_label(sample, it))).collect()
    }

    /// Returns the only sample of a family with these labels.
    ///
    /// # Panics
    /// If there is not exactly one.
    #[track_caller]
    pub fn single_sample(&self, family: &str, labels: &[(&str, &str)]) -> &Sample {
        match self.samples(family, labels).as_slice() {
            [sample] => sample,
            other => panic!("{} samples of {family} with {labels:?}: {other:?}", other.len()),
        }
    }

    pub fn names(&self) -> BTreeSet<&str> {
        self.families.keys().map(String::as_str).collect()
    }
}

fn check_name(name: &str) -> Result<(), String> {
    let mut chars = name.chars();
    let is_valid_start =
        chars.next().is_some_and(|it| it.is_ascii_alphabetic() || "_:".contains(it));
    match is_valid_start && chars.all(|it| it.is_ascii_alphanumeric() || "_:".contains(it)) {
        true => Ok(()),
        false => Err(format!("invalid name {name:?}")),
    }
}

fn parse_sample(line: &str) -> Result<(String, Sample), String> {
    let name_len = line.find(['{', ' ']).ok_or("sample without labels or a value")?;
    let (name, rest) = line.split_at(name_len);
    check_name(name)?;
    let (labels, rest) = match rest.strip_prefix('{') {
        Some(rest) => parse_labels(rest)?,
        None => (BTreeMap::new(), rest),
    };
    let mut parts = rest.strip_prefix(' ').ok_or("no space before the value")?.split(' ');
    let value = parts.next().unwrap_or_default();
    let value: f64 = value.parse().map_err(|_| format!("invalid number {value:?}"))?;
    let timestamp_ms =
        parts.next().map(|it| it.parse::<i64>().map_err(|_| format!("invalid timestamp {it:?}")));
    if parts.next().is_some() {
        return Err("trailing data after the timestamp".to_owned());
    }
    Ok((name.to_owned(), Sample { labels, value, timestamp_ms: timestamp_ms.transpose()? }))
}

/// Parses the labels between the braces and returns them with the rest of the line.
fn parse_labels(mut rest: &str) -> Result<(BTreeMap<String, String>, &str), String> {
    let mut labels = BTreeMap::new();
    loop {
        let (name, after) = rest.split_once("=\"").ok_or("a label without a value")?;
        check_name(name)?;
        let (value, after) = parse_value(after)?;
        if labels.insert(name.to_owned(), value).is_some() {
            return Err(format!("duplicate label {name}"));
        }
        match after.split_at_checked(1) {
            Some((",", more)) => rest = more,
            Some(("}", more)) => return Ok((labels, more)),
            _ => return Err("unterminated label set".to_owned()),
        }
    }
}

fn parse_value(text: &str) -> Result<(String, &str), String> {
    let (mut value, mut chars) = (String::new(), text.char_indices());
    while let Some((index, character)) = chars.next() {
        match character {
            '"' => return Ok((value, &text[index + 1..])),
            '\\' => value.push(match chars.next() {
                Some((_, 'n')) => '\n',
                Some((_, it @ ('\\' | '"'))) => it,
                other => return Err(format!("invalid escape \\{other:?}")),
            }),
            other => value.push(other),
        }
    }
    Err("unterminated label value".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_page() {
        let text = "# HELP a_total Some.\n# TYPE a_total counter\na_total{x=\"1\\n\\\"\",y=\"\"} 2 7\na_total 1e3\n";
        let page = MetricsPage::parse(text).unwrap();
        let sample = page.single_sample("a_total", &[("x", "1\n\"")]);
        assert_eq!((sample.value, sample.timestamp_ms), (2.0, Some(7)));
        assert_eq!(page.samples("a_total", &[]).len(), 2);
    }

    #[test]
    fn rejects_pages_that_scrapers_might_reject() {
        let header = "# HELP a Some.\n# TYPE a gauge\n";
        for bad in [
            "a 1\n",
            "# TYPE a gauge\na 1\n",
            "# HELP a \n# TYPE a gauge\na 1\n",
            "# HELP a Some.\n# TYPE a counter\na 1\n",
            "# HELP a Some.\n# TYPE a gauge\n",
            &format!("{header}a 1"),
            &format!("{header}b 1\n"),
            &format!("{header}a 1\na 2\n"),
            &format!("{header}a{{x=\"1\"}} \n"),
            &format!("{header}a{{x=\"1}} 1\n"),
            &format!("{header}a{{x=\"\\q\"}} 1\n"),
            &format!("{header}a{{x=\"1\",x=\"2\"}} 1\n"),
            &format!("{header}a 1 2 3\n"),
            &format!("{header}a 1\n{header}a 2\n"),
        ] {
            assert!(MetricsPage::parse(bad).is_err(), "{bad:?}");
        }
    }
}
