//! Exposes this host's actor statistics, as shown by `kactor top`, as Prometheus metrics.
//!
//! There is one series per actor, up to the row limit of an inspection reply. Each pod has an actor, so series appear
//! and disappear with pods.

use kactor_metrics::{MetricType, MetricsPage};
use kactor_protocol::inspection::ActorRow;

type MetricValue = fn(&ActorRow) -> f64;

const FAMILIES: &[(&str, MetricType, &str, MetricValue)] = &[
    (
        "kactor_actor_busy_seconds_total",
        MetricType::Counter,
        "Time that the actor spent working.",
        |it| it.busy_us as f64 / 1e6,
    ),
    (
        "kactor_actor_handled_total",
        MetricType::Counter,
        "Number of messages that the actor has handled.",
        |it| it.handled as f64,
    ),
    (
        // "letters" means messages. Metric names are a stable interface.
        "kactor_actor_mailbox_letters",
        MetricType::Gauge,
        "Number of messages in the actor's mailbox.",
        |it| f64::from(it.mailbox_len),
    ),
    (
        "kactor_actor_mailbox_letters_max",
        MetricType::Gauge,
        "Capacity of the actor's mailbox.",
        |it| f64::from(it.mailbox_len_max),
    ),
    (
        "kactor_actor_oldest_wait_seconds",
        MetricType::Gauge,
        "How long the oldest message in the mailbox has been waiting.",
        |it| it.oldest_wait_ms as f64 / 1e3,
    ),
    (
        "kactor_actor_restarts_total",
        MetricType::Counter,
        "Number of times that the actor was restarted after a failure.",
        |it| f64::from(it.restarts),
    ),
];

/// Adds the metric families to a metrics page.
pub fn render(actors: &[ActorRow], page: &mut MetricsPage) {
    for (name, kind, help, read) in FAMILIES {
        let mut family = page.family(name, *kind, help);
        for it in actors {
            family.sample(
                &[("actor", it.address.name.as_str()), ("kind", it.kind.as_str())],
                read(it),
                None,
            );
        }
    }
}
