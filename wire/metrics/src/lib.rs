//! Writes metrics pages in the Prometheus text format.

#![forbid(unsafe_code)]

mod histogram;
mod page;

pub use histogram::Histogram;
pub use page::{FamilyWriter, HistogramWriter, MetricType, MetricsPage};
