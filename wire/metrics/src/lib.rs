//! Writes metrics pages in the Prometheus text format.

mod histogram;
mod page;

pub use histogram::Histogram;
pub use page::{FamilyWriter, HistogramWriter, MetricType, MetricsPage};
