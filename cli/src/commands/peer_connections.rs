//! `kactor links` and `kactor certs`: render the state of the `links` actor, which manages the connections to other
//! hosts (peer connections).

use std::collections::BTreeSet;

use kactor_text::format::{format_bytes, format_micros};
use kactor_transport::{ConnectionsReport, PeerConnectionReport};

use crate::print::table;

/// Renders one row per host and traffic priority.
pub fn render(report: &ConnectionsReport) -> String {
    let heading = format!("host {}, listening on {}/udp\n", report.host, report.listen);
    if report.connections.is_empty() {
        return format!("{heading}no connections: this host knows no other hosts\n");
    }
    let columns =
        ["HOST", "PRIORITY", "STATE", "ADDRESS", "ROUND-TRIP", "SENT", "RECEIVED", "LAST-ERROR"];
    let rows: Vec<_> = report.connections.iter().map(connection_row).collect();
    format!("{heading}{}", table(&columns, &rows))
}

fn connection_row(connection: &PeerConnectionReport) -> Vec<String> {
    let traffic = |frames: u64, bytes: u64| format!("{} in {frames} frames", format_bytes(bytes));
    vec![
        connection.host.clone(),
        connection.priority.clone(),
        if connection.is_connected { "live" } else { "down" }.to_owned(),
        connection.address.clone().unwrap_or_else(|| "unknown".to_owned()),
        connection.round_trip_us.map_or_else(|| "-".to_owned(), format_micros),
        traffic(connection.sent_frames, connection.sent_bytes),
        traffic(connection.received_frames, connection.received_bytes),
        connection.last_error.clone().unwrap_or_default(),
    ]
}

/// A one-line summary of the peer connections for `kactor status`; `None` if there are no other hosts.
pub fn summary(report: &ConnectionsReport) -> Option<String> {
    let connections = &report.connections;
    let all_hosts: BTreeSet<&String> = connections.iter().map(|it| &it.host).collect();
    let connected_hosts: BTreeSet<&String> =
        connections.iter().filter(|it| it.is_connected).map(|it| &it.host).collect();
    if all_hosts.is_empty() {
        return None;
    }
    let slowest = connections.iter().filter_map(|it| it.round_trip_us).max();
    let slowest = slowest.map_or(String::new(), |us| format!(", slowest {}", format_micros(us)));
    let disconnected = all_hosts.difference(&connected_hosts).map(|host| {
        let mut host_connections = connections.iter().filter(|it| it.host == **host);
        let error = host_connections.find_map(|it| it.last_error.as_deref());
        format!("; {host} is not connected: {}", error.unwrap_or("no connection has been made yet"))
    });
    let disconnected: String = disconnected.collect();
    Some(format!(
        "{} of {} other hosts connected{slowest}{disconnected}",
        connected_hosts.len(),
        all_hosts.len()
    ))
}

/// Renders one row for this host and one for each host that has presented a certificate.
pub fn render_certificates(report: &ConnectionsReport) -> String {
    let certificate = &report.certificate;
    let mut rows = vec![vec![
        format!("{} (this host)", report.host),
        certificate.not_after.clone(),
        certificate.renews_at.clone(),
    ]];
    for connection in &report.connections {
        let Some(valid_until) = &connection.certificate_not_after else { continue };
        let row = vec![connection.host.clone(), valid_until.clone(), "-".to_owned()];
        if !rows.contains(&row) {
            rows.push(row);
        }
    }
    table(&["HOST", "VALID-UNTIL", "RENEWS-AT"], &rows)
}

#[cfg(test)]
mod tests {
    use kactor_client::admin_api::parse;
    use kactor_json::json;

    use super::*;

    fn links_report() -> ConnectionsReport {
        let connection = |priority: &str, live: bool| {
            json!({
                "host": "n2", "lane": priority, "live": live, "address": "192.0.2.2:6443",
                "round_trip_us": live.then_some(450), "last_error": (!live).then_some("timed out"),
                "certificate_until": live.then_some("2027-01-01T00:00:00Z"),
                "sent_frames": 3, "sent_bytes": 2048, "received_frames": 1, "received_bytes": 10,
            })
        };
        let report = json!({
            "host": "n1", "listen": "192.0.2.1:6443",
            "certificate": { "until": "2027-02-01T00:00:00Z", "renews_at": "2026-10-01T00:00:00Z" },
            "links": [connection("latency", true), connection("bulk", false)],
        });
        parse(&report).unwrap()
    }

    #[test]
    fn renders_state_of_each_connection() {
        let output = render(&links_report());
        let lines: Vec<&str> = output.lines().collect();
        assert_eq!(lines[0], "host n1, listening on 192.0.2.1:6443/udp");
        assert!(lines[2].contains("live") && lines[2].contains("0.5 ms"), "{output}");
        assert!(lines[3].contains("down") && lines[3].ends_with("timed out"), "{output}");
        let single_host = json!({ "host": "n1", "listen": "192.0.2.1:6443", "links": [] });
        assert!(render(&parse(&single_host).unwrap()).contains("knows no other"));
    }

    #[test]
    fn summary_names_disconnected_hosts_with_error() {
        let mut state = links_report();
        assert_eq!(summary(&state).unwrap(), "1 of 1 other hosts connected, slowest 0.5 ms");
        state.connections.remove(0);
        assert_eq!(
            summary(&state).unwrap(),
            "0 of 1 other hosts connected; n2 is not connected: timed out"
        );
        state.connections.clear();
        assert_eq!(summary(&state), None);
    }

    #[test]
    fn lists_one_certificate_per_host() {
        let output = render_certificates(&links_report());
        assert_eq!(output.lines().count(), 3, "{output}");
        assert!(output.contains("n1 (this host)") && output.contains("2027-01-01"), "{output}");
    }
}
