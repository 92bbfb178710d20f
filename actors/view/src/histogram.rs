//! Observations counted by their size, and Prometheus' text form of them: what deciders tell monitors.

use std::fmt::Write;

/// Counts of observations up to each bound.
#[derive(Debug, Clone)]
pub struct Histogram {
    /// Rising.
    bounds: &'static [f64],
    /// Above the bound before and up to this one; the last are above all.
    counts: Vec<u64>,
    sum: f64,
}

impl Histogram {
    pub fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: vec![0; bounds.len() + 1], sum: 0.0 }
    }

    pub fn observe(&mut self, value: f64) {
        self.counts[self.bounds.partition_point(|it| *it < value)] += 1;
        self.sum += value;
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Its rows. `labels` stand as between the braces, and may be none.
    pub fn render(&self, out: &mut String, name: &str, labels: &str) {
        let (before_bound, braced) = match labels {
            "" => (String::new(), String::new()),
            _ => (format!("{labels},"), format!("{{{labels}}}")),
        };
        let bounds = self.bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        let mut n_within = 0;
        // Writing into a String does not fail.
        for (bound, n) in bounds.zip(&self.counts) {
            n_within += n;
            let _ = writeln!(out, "{name}_bucket{{{before_bound}le=\"{bound}\"}} {n_within}");
        }
        let _ = writeln!(out, "{name}_sum{braced} {}\n{name}_count{braced} {n_within}", self.sum);
    }
}

/// The two lines before the rows of a family.
pub fn head(out: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_observation_counts_for_its_bound_and_all_above() {
        let mut histogram = Histogram::new(&[0.5, 2.0]);
        [0.5, 1.0, 7.0].into_iter().for_each(|it| histogram.observe(it));
        let mut out = String::new();
        histogram.render(&mut out, "t", "a=\"b\"");
        let expected = [
            r#"t_bucket{a="b",le="0.5"} 1"#,
            r#"t_bucket{a="b",le="2"} 2"#,
            r#"t_bucket{a="b",le="+Inf"} 3"#,
            r#"t_sum{a="b"} 8.5"#,
            r#"t_count{a="b"} 3"#,
        ];
        assert_eq!(out.lines().collect::<Vec<_>>(), expected);
    }
}
