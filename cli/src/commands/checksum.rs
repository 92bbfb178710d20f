//! `kactor checksum`: checks that all control hosts hold the same state, resource by resource.
//!
//! The leader has every replica checksum its state right after the same log entry. If a checksum differs, the leader
//! identifies the object that differs.

use std::collections::BTreeSet;
use std::process::ExitCode;

use kactor_apiserver::ClusterRequest;
use kactor_client::admin_api::checksum::{ChecksumReport, ResourceChecksum};
use kactor_client::admin_api::parse;
use kactor_client::{ApiClient, send_cluster_request};
use kactor_text::terminal::escape;

use crate::flags::OutputFormat;
use crate::print::{self, table};

/// Requests the comparison and prints the result. Exits with 1 if any host differs.
pub async fn run(client: &ApiClient, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let response = send_cluster_request(client, &ClusterRequest::CompareStates).await?;
    let report: ChecksumReport = parse(&response)?;
    match output {
        OutputFormat::Json => print::json(&response),
        OutputFormat::Text => print!("{}", render(&report)),
    }
    let differs = report.hosts.iter().any(|it| it.difference.is_some());
    Ok(if differs { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Renders one line per host, then a table of checksums per resource: the leader's, and those of other hosts where they
/// differ.
fn render(report: &ChecksumReport) -> String {
    let mut out = format!("state after log entry {}\n", report.entry);
    for (index, host) in report.hosts.iter().enumerate() {
        let result = match (index, &host.resources, host.difference.as_deref()) {
            (0, ..) => "leader (reference for the comparison)",
            (_, None, _) => "did not respond in time",
            (.., None) => "equal",
            (.., Some(difference)) => difference,
        };
        out.push_str(&format!("{}: {}\n", host.host, escape(result)));
    }
    out.push('\n');
    let names: Vec<&str> = report.hosts.iter().map(|it| it.host.as_str()).collect();
    out + &table(&[&["KIND", "OBJECTS"], names.as_slice()].concat(), &rows(report))
}

/// One table row for each resource that any host has.
fn rows(report: &ChecksumReport) -> Vec<Vec<String>> {
    let by_host: Vec<&[ResourceChecksum]> =
        report.hosts.iter().map(|it| it.resources.as_deref().unwrap_or_default()).collect();
    let names: BTreeSet<&str> =
        by_host.iter().copied().flatten().map(|it| it.resource.as_str()).collect();
    let row = |name: &str| -> Vec<String> {
        let checksums: Vec<Option<&ResourceChecksum>> =
            by_host.iter().map(|host| host.iter().find(|it| it.resource == name)).collect();
        let objects = checksums[0].map_or(0, |it| it.objects);
        let cells = checksums.iter().enumerate().map(|(index, sum)| match *sum {
            _ if by_host[index].is_empty() => "-".to_owned(),
            Some(sum) if index > 0 && checksums[0] == Some(sum) => "equal".to_owned(),
            Some(sum) => sum.checksum.clone(),
            None => "none".to_owned(),
        });
        [name.to_owned(), objects.to_string()].into_iter().chain(cells).collect()
    };
    names.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use kactor_protocol::ids::ReplicaId;
    use kactor_protocol::raft::{RangeChecksumEntry, ReplicaChecksums, StateComparison};

    use super::*;

    #[test]
    fn renders_differing_resource_and_object() {
        let range = |range: &str, sum| RangeChecksumEntry {
            range: range.into(),
            n_objects: 2,
            checksum: sum,
        };
        let host =
            |name: &str, sums: Option<[u64; 2]>, difference: Option<&str>| ReplicaChecksums {
                replica: ReplicaId(1),
                host: name.into(),
                ranges: sums.map(|[pods, sets]| {
                    vec![range("//pods/", pods), range("/apps/replicasets/", sets)]
                }),
                difference: difference.map(str::to_owned),
            };
        let comparison = StateComparison {
            index: 70,
            replicas: vec![
                host("a", Some([1, 2]), None),
                host("b", Some([1, 2]), None),
                host("c", Some([1, 3]), Some("differs in //pods/x")),
                host("d", None, None),
            ],
        };
        let expected = "state after log entry 70
a: leader (reference for the comparison)
b: equal
c: differs in //pods/x
d: did not respond in time

KIND              OBJECTS  a                 b      c                 d
pods              2        0000000000000001  equal  equal             -
replicasets.apps  2        0000000000000002  equal  0000000000000003  -
";
        assert_eq!(render(&ChecksumReport::from(&comparison)), expected);
    }
}
