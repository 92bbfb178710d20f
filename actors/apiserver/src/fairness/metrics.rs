//! Flow control metrics for `/metrics`, with Kubernetes' names.

use std::collections::BTreeMap;

use kactor_metrics::{MetricType, MetricsPage};

/// Maximum number of FlowSchemas counted per level; later ones are not counted.
const SCHEMAS_LEN_MAX: usize = 256;

/// Why a request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RejectReason {
    ConcurrencyLimit,
    QueueFull,
    TimeOut,
}

/// The metrics of one priority level.
#[derive(Debug, Clone)]
pub(super) struct LevelMetrics {
    /// The nominal concurrency limit, in seats.
    pub nominal: u32,
    /// The seats that executing requests occupy.
    pub in_use: u32,
    pub n_waiting: usize,
    pub counts: SchemaCounts,
}

/// Request counts of one level, by FlowSchema.
#[derive(Debug, Clone, Default)]
pub(super) struct SchemaCounts(BTreeMap<String, RequestCounts>);

#[derive(Debug, Clone, Default)]
struct RequestCounts {
    dispatched: u64,
    rejected: BTreeMap<RejectReason, u64>,
}

impl SchemaCounts {
    pub fn record_dispatched(&mut self, schema: &str) {
        if let Some(it) = self.counts_for(schema) {
            it.dispatched += 1;
        }
    }

    pub fn record_rejected(&mut self, schema: &str, reason: RejectReason) {
        if let Some(it) = self.counts_for(schema) {
            *it.rejected.entry(reason).or_default() += 1;
        }
    }

    fn counts_for(&mut self, schema: &str) -> Option<&mut RequestCounts> {
        if !self.0.contains_key(schema) && self.0.len() < SCHEMAS_LEN_MAX {
            self.0.insert(schema.to_owned(), RequestCounts::default());
        }
        self.0.get_mut(schema)
    }
}

fn reason_label(reason: RejectReason) -> &'static str {
    match reason {
        RejectReason::ConcurrencyLimit => "concurrency-limit",
        RejectReason::QueueFull => "queue-full",
        RejectReason::TimeOut => "time-out",
    }
}

type GaugeValue = fn(&LevelMetrics) -> u64;

const GAUGES: &[(&str, &str, GaugeValue)] = &[
    ("nominal_limit_seats", "Nominal number of seats of the priority level.", |it| {
        u64::from(it.nominal)
    }),
    ("current_executing_seats", "Number of seats occupied by executing requests.", |it| {
        u64::from(it.in_use)
    }),
    ("current_inqueue_requests", "Number of requests waiting in queues.", |it| it.n_waiting as u64),
];

pub(super) fn render(levels: &BTreeMap<String, LevelMetrics>, page: &mut MetricsPage) {
    for (name, help, read) in GAUGES {
        let mut family =
            page.family(&format!("apiserver_flowcontrol_{name}"), MetricType::Gauge, help);
        for (level, metrics) in levels {
            family.sample(&[("priority_level", level.as_str())], read(metrics) as f64, None);
        }
    }
    let mut flows = Vec::new();
    for (level, metrics) in levels {
        for (schema, counts) in &metrics.counts.0 {
            flows.push((
                ("flow_schema", schema.as_str()),
                ("priority_level", level.as_str()),
                counts,
            ));
        }
    }
    let name = "apiserver_flowcontrol_dispatched_requests_total";
    let mut family =
        page.family(name, MetricType::Counter, "Number of requests that were executed.");
    for &(schema, level, counts) in &flows {
        family.sample(&[schema, level], counts.dispatched as f64, None);
    }
    let name = "apiserver_flowcontrol_rejected_requests_total";
    let help = "Number of requests that were rejected with 429.";
    let mut family = page.family(name, MetricType::Counter, help);
    for (schema, level, counts) in flows {
        for (reason, n) in &counts.rejected {
            family.sample(&[schema, level, ("reason", reason_label(*reason))], *n as f64, None);
        }
    }
}
