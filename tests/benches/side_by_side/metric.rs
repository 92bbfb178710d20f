//! A measured metric with its goal and the value for the peer (Kubernetes or etcd), and the table of all metrics.

use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Unit {
    /// The only unit in which more is better.
    PerSecond,
    Seconds,
    Megabytes,
    Percent,
    PercentOfCore,
    KilobytesPerSecond,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Goal {
    /// This value or a better one.
    Value(f64),
    /// At least this many times as good as the peer.
    Ratio(f64),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Metric {
    pub name: String,
    value: f64,
    unit: Unit,
    peer: Option<f64>,
    pub goal: Option<Goal>,
}

impl Metric {
    pub fn new(name: impl Into<String>, value: f64, unit: Unit) -> Self {
        Self { name: name.into(), value, unit, peer: None, goal: None }
    }

    pub fn duration(name: impl Into<String>, duration: Duration) -> Self {
        Self::new(name, duration.as_secs_f64(), Unit::Seconds)
    }

    pub fn goal(self, goal: impl Into<Option<Goal>>) -> Self {
        Self { goal: goal.into(), ..self }
    }

    pub fn with_baseline(self, peer: Option<f64>) -> Self {
        Self { peer, ..self }
    }

    /// The factor by which kactor outperforms the peer; below 1 if kactor is worse.
    pub fn ratio(&self) -> Option<f64> {
        let ratio = self.value / self.peer?;
        ratio.is_normal().then(|| if self.unit == Unit::PerSecond { ratio } else { ratio.recip() })
    }

    /// `None` if there is no goal, or if the goal is a ratio and the peer was not measured.
    pub fn meets_goal(&self) -> Option<bool> {
        match self.goal? {
            Goal::Ratio(goal) => Some(self.ratio()? >= goal),
            Goal::Value(goal) if self.unit == Unit::PerSecond => Some(self.value >= goal),
            Goal::Value(goal) => Some(self.value <= goal),
        }
    }

    fn format(&self, value: f64) -> String {
        let (value, unit) = match self.unit {
            Unit::PerSecond => (value, "/s"),
            Unit::Seconds if self.value < 1e-3 => (value * 1e6, " µs"),
            Unit::Seconds if self.value < 1.0 => (value * 1e3, " ms"),
            Unit::Seconds => (value, " s"),
            Unit::Megabytes => (value, " MB"),
            Unit::Percent => (value, " %"),
            Unit::PercentOfCore => (value, " % of a core"),
            Unit::KilobytesPerSecond => (value, " kB/s"),
        };
        format!("{}{unit}", round(value))
    }
}

/// Rounds to at least two significant digits.
pub fn round(value: f64) -> String {
    let decimals = usize::from(value.abs() < 10.0) + usize::from(value.abs() < 1.0);
    format!("{value:.decimals$}")
}

/// Sets the baseline of each kactor metric to the result of the same name for Kubernetes or etcd (`peer`).
pub fn compare(kactor: Vec<Metric>, peer: &[Metric]) -> Vec<Metric> {
    let add_peer = |metric: Metric| {
        let value = peer.iter().find(|it| it.name == metric.name).map(|it| it.value);
        metric.with_baseline(value)
    };
    kactor.into_iter().map(add_peer).collect()
}

/// Returns a Markdown table with aligned columns.
pub fn table(metrics: &[Metric]) -> String {
    let mut rows =
        vec![["metric", "kactor", "Kubernetes", "ratio", "goal", "result"].map(str::to_owned)];
    rows.extend(metrics.iter().map(|it| {
        let goal = it.goal.map(|goal| match goal {
            Goal::Value(value) => it.format(value),
            Goal::Ratio(ratio) => format!("ratio {ratio}"),
        });
        let result = it.meets_goal().map(|is_met| if is_met { "met" } else { "missed" }.to_owned());
        let (name, value) = (Some(it.name.clone()), Some(it.format(it.value)));
        [name, value, it.peer.map(|peer| it.format(peer)), it.ratio().map(round), goal, result]
            .map(Option::unwrap_or_default)
    }));
    let widths: [usize; 6] =
        std::array::from_fn(|nth| rows.iter().map(|it| it[nth].chars().count()).max().unwrap());
    rows.insert(1, widths.map(|it| "-".repeat(it)));
    let line = |row: &[String; 6]| {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("| {cell:<width$} "));
        cells.collect::<String>() + "|\n"
    };
    rows.iter().map(line).collect()
}
