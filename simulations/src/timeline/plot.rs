//! A text plot of a run: hosts, faults and violations on one time axis.

use std::time::Duration;

use super::text::{Painter, TextStyle, sanitize, seconds, truncate_to};
use super::{Bar, BarKind, EventKind, Timeline, TimelineEvent, TimelineFilter};
use crate::trace::TraceEntry;

/// Maximum numbers of host and fault rows. The rest are summarized as a count.
const HOSTS_MAX: usize = 24;
const FAULTS_MAX: usize = 16;
/// Minimum number of columns between axis labels.
const LABEL_COLUMNS: usize = 10;
/// Activity levels, from low to high.
const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

const LEGEND: &str = "█ busy  ░ down";

/// Label intervals from ten seconds up. Shorter ones are 1, 2 or 5 times a power of ten, and longer ones are whole
/// days.
const LABEL_INTERVALS_S: [u64; 13] =
    [10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 14_400, 43_200];
const SECOND_US: u64 = 1_000_000;

/// A time axis, `columns` wide.
struct Axis {
    from: Duration,
    until: Duration,
    columns: usize,
}

impl Axis {
    fn column(&self, at: Duration) -> usize {
        let total = (self.until - self.from).as_micros().max(1);
        let offset = at.clamp(self.from, self.until) - self.from;
        let column = offset.as_micros() * self.columns as u128 / total;
        usize::try_from(column).unwrap_or(usize::MAX).min(self.columns - 1)
    }

    /// Returns the columns that a bar covers, or `None` if it is off the axis.
    fn columns_of(&self, bar: &Bar) -> Option<std::ops::RangeInclusive<usize>> {
        let until = bar.until.unwrap_or(self.until);
        let is_within = until >= self.from && bar.from <= self.until;
        is_within.then(|| self.column(bar.from)..=self.column(until))
    }

    /// Returns the interval between labels, in microseconds.
    fn step_us(&self) -> u64 {
        let n_labels = (self.columns / LABEL_COLUMNS).max(1) as u64;
        let min_step = micros(self.until - self.from).div_ceil(n_labels).max(1);
        let decimal_steps = (0..7).flat_map(|it| [1, 2, 5].map(|digit| digit * 10_u64.pow(it)));
        let mut steps = decimal_steps.chain(LABEL_INTERVALS_S.map(|it| it * SECOND_US));
        steps.find(|it| *it >= min_step).unwrap_or_else(|| {
            let day = 86_400 * SECOND_US;
            min_step.div_ceil(day).saturating_mul(day)
        })
    }

    /// Renders the axis labels, each starting at its column.
    fn tick_labels(&self) -> String {
        let step = self.step_us();
        let mut line = String::new();
        let first = micros(self.from).div_ceil(step).saturating_mul(step);
        let next = |at: &u64| at.checked_add(step);
        for at in std::iter::successors(Some(first), next).map(Duration::from_micros) {
            let (column, label, width) = (self.column(at), tick_label(at), line.chars().count());
            if at > self.until || column + label.len() > self.columns {
                break;
            }
            if width == 0 || column > width {
                line.extend(std::iter::repeat_n(' ', column - width));
                line.push_str(&label);
            }
        }
        line
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Formats a time in the syntax of `--from`: `90s`, `0.25s`, or whole minutes.
fn tick_label(at: Duration) -> String {
    let minutes = at.as_secs() / 60;
    if minutes > 0 && at == Duration::from_secs(minutes * 60) {
        return format!("{minutes}m");
    }
    let text = seconds(at);
    format!("{}s", text.trim_end_matches('0').trim_end_matches('.'))
}

/// One labeled row of the plot.
struct PlotRow {
    label: String,
    cells: Vec<char>,
    style: TextStyle,
}

/// Renders all rows, one per line.
pub(super) fn render_plot(
    timeline: &Timeline,
    filter: &TimelineFilter,
    painter: &Painter,
) -> String {
    let label_columns = (painter.columns / 3).min(38);
    let mut axis = Axis {
        from: filter.from,
        until: filter.until.unwrap_or(timeline.end).min(timeline.end).max(filter.from),
        columns: 1,
    };
    let labels = labels(timeline, filter, &axis);
    let width = labels.iter().map(|it| it.chars().count()).max().unwrap_or(0).min(label_columns);
    axis.columns = painter.columns.saturating_sub(width + 2).max(LABEL_COLUMNS);

    let mut lines = String::new();
    let mut push_row = |row: PlotRow| {
        let label = truncate_to(&sanitize(&row.label), width);
        let cells: String = row.cells.iter().collect();
        let cells = painter.style(row.style, cells.trim_end());
        lines.push_str(format!("{label:<width$}  {cells}").trim_end());
        lines.push('\n');
    };
    let tick_labels = axis.tick_labels().chars().collect();
    push_row(PlotRow { label: LEGEND.to_owned(), cells: tick_labels, style: TextStyle::Dim });
    let hosts = shown_hosts(timeline, filter);
    let activity = activity(timeline, filter, &axis);
    for nth in hosts.iter().copied().take(HOSTS_MAX) {
        push_row(host_row(timeline, &axis, nth, &activity[nth]));
        let leader_bars =
            timeline.bars.iter().filter(|it| it.kind == BarKind::Leader && it.hosts == [nth]);
        let cells = bar_cells(&axis, leader_bars, '━');
        if cells.iter().any(|it| *it != ' ') {
            push_row(PlotRow { label: "  leader".to_owned(), cells, style: TextStyle::Good });
        }
    }
    if hosts.len() > HOSTS_MAX {
        let label = format!("and {} more hosts", hosts.len() - HOSTS_MAX);
        push_row(PlotRow {
            label,
            cells: Vec::from_iter("(select one with --host)".chars()),
            style: TextStyle::Dim,
        });
    }
    let faults = Vec::from_iter(faults(timeline, &axis));
    for bar in faults.iter().take(FAULTS_MAX) {
        let cells = bar_cells(&axis, [*bar].into_iter(), '▒');
        push_row(PlotRow { label: bar.text.clone(), cells, style: TextStyle::Fault });
    }
    if faults.len() > FAULTS_MAX {
        let label = format!("and {} more faults", faults.len() - FAULTS_MAX);
        push_row(PlotRow { label, cells: Vec::new(), style: TextStyle::Dim });
    }
    let mut cells = vec![' '; axis.columns];
    let violations = timeline.events.iter().filter(|it| it.kind == EventKind::Violations);
    violations.for_each(|it| cells[axis.column(it.line.at)] = '✗');
    if cells.contains(&'✗') {
        push_row(PlotRow { label: "violations".to_owned(), cells, style: TextStyle::Bad });
    }
    lines
}

fn labels(timeline: &Timeline, filter: &TimelineFilter, axis: &Axis) -> Vec<String> {
    let hosts = shown_hosts(timeline, filter).into_iter();
    let mut labels: Vec<String> = hosts.map(|it| timeline.hosts[it].clone()).collect();
    labels.push(LEGEND.to_owned());
    labels.extend(faults(timeline, axis).map(|it| it.text.clone()));
    if timeline.events.iter().any(|it| it.kind == EventKind::Violations) {
        labels.push("violations".to_owned());
    }
    labels
}

fn shown_hosts(timeline: &Timeline, filter: &TimelineFilter) -> Vec<usize> {
    let is_shown =
        |it: &usize| filter.host.as_ref().is_none_or(|host| timeline.hosts[*it] == *host);
    (0..timeline.hosts.len()).filter(is_shown).collect()
}

fn faults<'a>(timeline: &'a Timeline, axis: &Axis) -> impl Iterator<Item = &'a Bar> {
    let faults = timeline.bars.iter().filter(|it| it.kind == BarKind::Fault);
    faults.filter(|it| axis.columns_of(it).is_some())
}

/// Counts the events per host and column.
fn activity(timeline: &Timeline, filter: &TimelineFilter, axis: &Axis) -> Vec<Vec<u32>> {
    let mut counts = vec![vec![0_u32; axis.columns]; timeline.hosts.len()];
    let index = timeline.host_indexes();
    let mut count = |host: &str, at: Duration| {
        if let Some(nth) = index.get(host) {
            counts[*nth][axis.column(at)] += 1;
        }
    };
    for TimelineEvent { line, .. } in timeline.filtered(filter) {
        match &line.entry {
            TraceEntry::Message(message) => {
                count(&message.from.host, message.sent_at);
                count(&message.to.host, line.at);
            }
            TraceEntry::Event { source, .. } => count(source, line.at),
        }
    }
    counts
}

fn host_row(timeline: &Timeline, axis: &Axis, host_index: usize, counts: &[u32]) -> PlotRow {
    let down_bars =
        timeline.bars.iter().filter(|it| it.kind == BarKind::Down && it.hosts == [host_index]);
    let mut cells = bar_cells(axis, down_bars, '░');
    let max_count = f64::from(counts.iter().copied().max().unwrap_or(0));
    let busy = cells.iter_mut().zip(counts).filter(|(cell, n)| **cell == ' ' && **n > 0);
    for (cell, n) in busy {
        // Use a square-root scale, so that quiet periods stay visible next to busy ones.
        let fraction = (f64::from(*n) / max_count).sqrt();
        let level = (fraction * LEVELS.len() as f64).ceil() as usize;
        *cell = LEVELS[level.clamp(1, LEVELS.len()) - 1];
    }
    PlotRow { label: timeline.hosts[host_index].clone(), cells, style: TextStyle::Plain }
}

fn bar_cells<'a>(axis: &Axis, bars: impl Iterator<Item = &'a Bar>, cell: char) -> Vec<char> {
    let mut cells = vec![' '; axis.columns];
    for columns in bars.filter_map(|it| axis.columns_of(it)) {
        cells[columns].fill(cell);
    }
    cells
}
