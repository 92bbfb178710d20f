//! Renders the replies of the inspection API as text.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_protocol::inspection::{ActorRow, HandledMessageRow, InspectionReply, TraceEventRow};
use kactor_protocol::{ActorName, Timestamp};
use kactor_text::terminal::{escape, escape_json};

use crate::print::table;

/// For each list in a reply, the host of every row. Empty if all rows come from one host.
pub(super) type RowHosts = BTreeMap<String, Vec<String>>;

/// Renders a table, with a leading HOST column if the rows come from several hosts. `list` is the JSON key of the rows,
/// such as `notes` (trace events) or `letters` (dead letters).
fn table_with_hosts(
    hosts: &RowHosts,
    list: &str,
    header: &[&str],
    mut rows: Vec<Vec<String>>,
) -> String {
    let Some(hosts) = hosts.get(list).filter(|it| it.len() == rows.len()) else {
        return table(header, &rows);
    };
    for (row, host) in rows.iter_mut().zip(hosts) {
        row.insert(0, host.clone());
    }
    table(&[&["HOST"], header].concat(), &rows)
}

pub(super) fn render(reply: &InspectionReply, hosts: &RowHosts) -> String {
    match reply {
        InspectionReply::Actors { actors } if actors.is_empty() => {
            "no actor name has this prefix; `actors` lists all actors\n".to_owned()
        }
        InspectionReply::Actors { actors } | InspectionReply::Top { actors } => {
            actors_table(actors, hosts)
        }
        InspectionReply::Inspect { report } => {
            let mut out = actors_table(std::slice::from_ref(&report.row), hosts);
            if let Some(handling) = &report.handling {
                out.push_str(&format!(
                    "handling {} for {} ms (trace {})\n",
                    handling.message, handling.elapsed_ms, handling.trace
                ));
            }
            match report.state.as_deref().map(serde_json::from_str::<Value>) {
                Some(Ok(state)) => out.push_str(&escape_json(&format!("state {state:#}\n"))),
                Some(Err(_)) => {
                    let state = report.state.as_deref().unwrap_or_default();
                    out.push_str(&format!("state {}\n", escape(state)));
                }
                None => out.push_str("state: the actor did not respond in time\n"),
            }
            if !report.children.is_empty() {
                let names: Vec<&str> = report.children.iter().map(ActorName::as_str).collect();
                out.push_str(&format!("children {}\n", escape(&names.join(" "))));
            }
            out.push_str(&records_table(&report.recent_messages, hosts));
            out
        }
        InspectionReply::Mailbox { messages } if messages.is_empty() => {
            "the mailbox is empty\n".to_owned()
        }
        InspectionReply::Mailbox { messages } => {
            let row = |it: &kactor_protocol::inspection::MailboxRow| {
                vec![
                    it.message.clone(),
                    it.from.clone(),
                    format!("{} ms", it.queued_ms),
                    it.trace.to_string(),
                ]
            };
            table(
                &["MESSAGE", "FROM", "WAITS", "TRACE"],
                &messages.iter().map(row).collect::<Vec<_>>(),
            )
        }
        InspectionReply::Tap { records: rows, .. } => records_table(rows, hosts),
        InspectionReply::Trace { records: rows, trace_events }
        | InspectionReply::TraceOf { records: rows, trace_events } => {
            if rows.is_empty() && trace_events.is_empty() {
                return "no records found; they may have been evicted\n".to_owned();
            }
            format!("{}{}", records_table(rows, hosts), trace_events_table(trace_events, hosts))
        }
        InspectionReply::Why { trace_events } if trace_events.is_empty() => {
            "nothing has been recorded for this object since kactor started\n".to_owned()
        }
        InspectionReply::Why { trace_events } => trace_events_table(trace_events, hosts),
        InspectionReply::Dead { dead_letters, total } => {
            let row = |it: &kactor_protocol::inspection::DeadLetterRow| {
                vec![
                    format_time(it.at),
                    it.message.clone(),
                    it.from.clone(),
                    it.to.clone(),
                    it.reason.clone(),
                ]
            };
            let rows: Vec<_> = dead_letters.iter().map(row).collect();
            format!(
                "{total} dead letters since kactor started\n{}",
                if rows.is_empty() {
                    String::new()
                } else {
                    table_with_hosts(
                        hosts,
                        "letters",
                        &["AT", "MESSAGE", "FROM", "TO", "REASON"],
                        rows,
                    )
                }
            )
        }
        InspectionReply::NotFound { what } => {
            format!("{} not found; `kactor actors` lists the actors\n", escape(what))
        }
    }
}

/// Formats a timestamp with millisecond precision.
pub fn format_time(at: Timestamp) -> String {
    let micro = at.rfc3339_micro();
    format!("{}Z", &micro[..micro.len() - 4])
}

fn actors_table(actors: &[ActorRow], hosts: &RowHosts) -> String {
    let row = |it: &ActorRow| {
        vec![
            it.address.name.to_string(),
            it.kind.clone(),
            format!("{:?}", it.status),
            it.executor.clone(),
            format!("{}/{}", it.mailbox_len, it.mailbox_len_max),
            it.handled.to_string(),
            format!("{:.1}", it.busy_us as f64 / 1000.0),
            it.restarts.to_string(),
            it.last_error.clone().unwrap_or_default(),
        ]
    };
    let header = [
        "ACTOR",
        "KIND",
        "STATUS",
        "EXECUTOR",
        "MAILBOX",
        "HANDLED",
        "BUSY-MS",
        "RESTARTS",
        "LAST-ERROR",
    ];
    table_with_hosts(hosts, "actors", &header, actors.iter().map(row).collect())
}

fn records_table(rows: &[HandledMessageRow], hosts: &RowHosts) -> String {
    let row = |it: &HandledMessageRow| {
        vec![
            format_time(it.at),
            it.actor.to_string(),
            it.message.clone(),
            it.from.clone(),
            it.trace.to_string(),
            it.summary.clone(),
        ]
    };
    if rows.is_empty() {
        return String::new();
    }
    let header = ["AT", "ACTOR", "MESSAGE", "FROM", "TRACE", "NOTE"];
    table_with_hosts(hosts, "records", &header, rows.iter().map(row).collect())
}

fn trace_events_table(events: &[TraceEventRow], hosts: &RowHosts) -> String {
    let row = |it: &TraceEventRow| vec![format_time(it.at), it.actor.clone(), it.text.clone()];
    if events.is_empty() {
        return String::new();
    }
    table_with_hosts(hosts, "notes", &["AT", "WHO", "WHAT"], events.iter().map(row).collect())
}
