//! Parses a kubelet's `/metrics/resource`, and computes the usage between two samples.

use std::collections::BTreeMap;

use kactor_api::{ContainerKey, NodeUsage, UsageSample};
use kactor_protocol::time::Timestamp;

/// The counters of the node or of one container.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct ScrapedCounters {
    /// Cumulative CPU seconds, and when they were read.
    cpu: Option<(f64, Timestamp)>,
    memory_bytes: Option<f64>,
    /// The start time. A different one means a restart, which resets the CPU counter.
    start_time: Option<f64>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ResourceSample {
    node: ScrapedCounters,
    containers: BTreeMap<ContainerKey, ScrapedCounters>,
}

impl ResourceSample {
    /// Lines that cannot be parsed are skipped.
    pub fn parse(text: &str) -> Self {
        let mut sample = Self::default();
        for line in text.lines().filter(|it| !it.starts_with('#')) {
            sample.parse_line(line);
        }
        sample
    }

    /// Parses `family{container="app",namespace="default",pod="web"} value time`.
    fn parse_line(&mut self, line: &str) -> Option<()> {
        let (series, numbers) = match line.find('}') {
            Some(end) => line.split_at(end + 1),
            None => line.split_at(line.find(' ')?),
        };
        let (family, labels) = series.split_once('{').unwrap_or((series, ""));
        let mut numbers = numbers.split_ascii_whitespace();
        let value: f64 = numbers.next()?.parse().ok()?;
        let (subject, metric) = family.split_once('_')?;
        let counters = match subject {
            "node" => &mut self.node,
            "container" => self.containers.entry(parse_container_key(labels)?).or_default(),
            _ => return None,
        };
        match metric {
            "cpu_usage_seconds_total" => {
                counters.cpu = Some((value, Timestamp(numbers.next()?.parse().ok()?)));
            }
            "memory_working_set_bytes" => counters.memory_bytes = Some(value),
            "start_time_seconds" => counters.start_time = Some(value),
            _ => {}
        }
        Some(())
    }

    pub fn usage_since(&self, previous: &ResourceSample) -> NodeUsage {
        let empty = ScrapedCounters::default();
        let usage_of = |(container_key, counter): (&ContainerKey, &ScrapedCounters)| {
            (
                container_key.clone(),
                counter.usage_since(previous.containers.get(container_key).unwrap_or(&empty)),
            )
        };
        NodeUsage {
            node: self.node.usage_since(&previous.node),
            containers: self.containers.iter().map(usage_of).collect(),
        }
    }
}

impl ScrapedCounters {
    fn usage_since(&self, previous: &ScrapedCounters) -> Option<UsageSample> {
        let ((cpu_seconds, at), (previous_cpu_seconds, previous_at)) = (self.cpu?, previous.cpu?);
        let window = at.since(previous_at);
        if window.is_zero()
            || cpu_seconds < previous_cpu_seconds
            || self.start_time != previous.start_time
        {
            return None;
        }
        Some(UsageSample {
            timestamp: at,
            window,
            cpu_nano_cores: ((cpu_seconds - previous_cpu_seconds) / window.as_secs_f64() * 1e9)
                .round() as u64,
            memory_bytes: self.memory_bytes? as u64,
        })
    }
}

fn parse_container_key(labels: &str) -> Option<ContainerKey> {
    let label = |name: &str| {
        let mut pairs = labels.trim_end_matches('}').split(',').filter_map(|it| it.split_once('='));
        pairs.find(|it| it.0 == name).map(|it| it.1.trim_matches('"').to_owned())
    };
    Some((label("namespace")?, label("pod")?, label("container")?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn sample_at(seconds: u64, node_cpu: f64, app_cpu: f64, started: f64) -> ResourceSample {
        let app = r#"{container="app",namespace="default",pod="web"}"#;
        let at = seconds * 1000;
        ResourceSample::parse(&format!(
            "# TYPE container_cpu_usage_seconds_total counter
container_cpu_usage_seconds_total{app} {app_cpu} {at}
container_memory_working_set_bytes{app} 4096 {at}
container_start_time_seconds{app} {started}
node_cpu_usage_seconds_total {node_cpu} {at}
node_memory_working_set_bytes 1.5e9 {at}
pod_cpu_usage_seconds_total{{namespace=\"default\",pod=\"web\"}} 3 {at}
scrape_error 0
"
        ))
    }

    #[test]
    fn usage_is_counter_increase_within_one_run() {
        let container_key = ("default".to_owned(), "web".to_owned(), "app".to_owned());
        let before = sample_at(10, 100.0, 2.0, 1.5);
        let usage = sample_at(20, 105.0, 3.0, 1.5).usage_since(&before);
        let node = usage.node.unwrap();
        assert_eq!((node.cpu_nano_cores, node.memory_bytes), (500_000_000, 1_500_000_000));
        assert_eq!((node.timestamp, node.window), (Timestamp(20_000), Duration::from_secs(10)));
        assert_eq!(usage.containers[&container_key].unwrap().cpu_nano_cores, 100_000_000);
        assert_eq!(usage.containers.len(), 1);

        let restarted = sample_at(20, 105.0, 3.0, 15.0).usage_since(&before);
        assert_eq!(restarted.containers[&container_key], None, "running but not measured yet");
        assert_eq!(before.usage_since(&before).node, None, "the same sample twice");
        assert_eq!(
            sample_at(20, 1.0, 1.0, 1.5).usage_since(&before).node,
            None,
            "the counter was reset"
        );
    }
}
