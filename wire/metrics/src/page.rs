//! A metrics page: families with help and type, and samples with labels and an optional timestamp.

use kactor_protocol::Timestamp;
use prometheus::TextEncoder;
use prometheus::proto::{self, LabelPair, Metric, MetricFamily};

use crate::histogram::Histogram;

/// The type of a family whose samples are single numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricType {
    Counter,
    Gauge,
}

/// A metrics page under construction.
#[derive(Default)]
pub struct MetricsPage {
    families: Vec<MetricFamily>,
}

/// Adds samples to a family of counters or gauges.
pub struct FamilyWriter<'a> {
    metrics: &'a mut Vec<Metric>,
    kind: MetricType,
}

/// Adds series to a family of histograms.
pub struct HistogramWriter<'a> {
    metrics: &'a mut Vec<Metric>,
}

impl MetricsPage {
    pub fn family(&mut self, name: &str, kind: MetricType, help: &str) -> FamilyWriter<'_> {
        let field_type = match kind {
            MetricType::Counter => proto::MetricType::COUNTER,
            MetricType::Gauge => proto::MetricType::GAUGE,
        };
        FamilyWriter { metrics: self.add_family(name, field_type, help), kind }
    }

    pub fn histogram_family(&mut self, name: &str, help: &str) -> HistogramWriter<'_> {
        HistogramWriter { metrics: self.add_family(name, proto::MetricType::HISTOGRAM, help) }
    }

    /// Adds a family with a single unlabeled sample.
    pub fn add_unlabeled(&mut self, name: &str, kind: MetricType, help: &str, value: f64) {
        self.family(name, kind, help).sample(&[], value, None);
    }

    /// Encodes the page. Families without samples are omitted, because strict scrapers reject them.
    pub fn into_text(mut self) -> String {
        self.families.retain(|it| !it.get_metric().is_empty());
        let text = TextEncoder::new().encode_to_string(&self.families);
        text.expect("every family has a name and a sample")
    }

    fn add_family(&mut self, name: &str, kind: proto::MetricType, help: &str) -> &mut Vec<Metric> {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        let index = self.families.len();
        self.families.push(family);
        self.families[index].mut_metric()
    }
}

impl FamilyWriter<'_> {
    /// Adds a sample. `timestamp` is when it was taken; `None` means now.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: f64, timestamp: Option<Timestamp>) {
        let mut metric = metric_with_labels(labels);
        match self.kind {
            MetricType::Counter => {
                let mut counter = proto::Counter::default();
                counter.set_value(value);
                metric.set_counter(counter);
            }
            MetricType::Gauge => {
                let mut gauge = proto::Gauge::default();
                gauge.set_value(value);
                metric.set_gauge(gauge);
            }
        }
        if let Some(timestamp) = timestamp {
            metric.set_timestamp_ms(i64::try_from(timestamp.0).unwrap_or(i64::MAX));
        }
        self.metrics.push(metric);
    }
}

impl HistogramWriter<'_> {
    pub fn series(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        let mut metric = metric_with_labels(labels);
        metric.set_histogram(histogram.to_proto());
        self.metrics.push(metric);
    }
}

fn metric_with_labels(labels: &[(&str, &str)]) -> Metric {
    let pairs = labels.iter().map(|&(name, value)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value.to_owned());
        pair
    });
    Metric::from_label(pairs.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_header_once_and_escapes_labels() {
        let mut page = MetricsPage::default();
        page.family("none", MetricType::Gauge, "A family without samples is omitted.");
        let mut family = page.family("a_total", MetricType::Counter, "How many.");
        family.sample(&[("x", "1"), ("y", "a\"b\\c\nd")], 1.5, Some(Timestamp(7)));
        family.sample(&[], 20.0, None);
        expect_test::expect![[r#"
            # HELP a_total How many.
            # TYPE a_total counter
            a_total{x="1",y="a\"b\\c\nd"} 1.5 7
            a_total 20
        "#]]
        .assert_eq(&page.into_text());
    }

    #[test]
    fn buckets_are_cumulative() {
        let mut histogram = Histogram::new(&[0.5, 2.0]);
        [0.5, 1.0, 7.0].into_iter().for_each(|it| histogram.observe(it));
        let mut page = MetricsPage::default();
        page.histogram_family("t", "How long.").series(&[("a", "b")], &histogram);
        expect_test::expect![[r#"
            # HELP t How long.
            # TYPE t histogram
            t_bucket{a="b",le="0.5"} 1
            t_bucket{a="b",le="2"} 2
            t_bucket{a="b",le="+Inf"} 3
            t_sum{a="b"} 8.5
            t_count{a="b"} 3
        "#]]
        .assert_eq(&page.into_text());
    }
}
