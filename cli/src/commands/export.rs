//! `kactor export`: writes the cluster for a real kube-apiserver with etcd, and prints how to start them.

use std::process::ExitCode;

use anyhow::Context;
use kactor_client::ApiClient;
use kactor_data_dir::DataDir;
use kactor_fork::SourceCluster;
use kactor_migration::export::{self, ExportReport, ExportTarget};
use kactor_migration::plan::Outcome;
use kactor_replica::snapshot_file::SnapshotFileInfo;
use kactor_runtime::env::HostRuntime;
use kactor_state::ClusterState;
use kactor_text::terminal::escape;

use super::snapshot::source;
use crate::flags::OutputFormat;
use crate::flags::export::ExportArgs;
use crate::print;

/// The text form lists this many subjects of an entry, but every changed volume. The JSON form has all.
const SUBJECTS_MAX: usize = 12;
const HEADINGS: [(Outcome, &str); 4] = [
    (Outcome::Dropped, "Left out"),
    (Outcome::Changed, "Copied with a change"),
    (Outcome::Note, "Good to know"),
    (Outcome::WillNotWork, "Will not work until you act"),
];

pub fn run(args: &ExportArgs) -> anyhow::Result<ExitCode> {
    let dir = export::check_directory(&args.directory)?;
    let (snapshot, state) = read(args)?;
    let target = ExportTarget {
        minor_version: args.kubernetes_version,
        advertise_address: args.advertise_address,
        tls_sans: args.tls_san.clone(),
        issuers: args.service_account_issuer.clone(),
    };
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let written = runtime.block_on(async {
        let (pki, api) = SourceCluster::open_keys(&env, &snapshot.header, &state).await?;
        export::write(&snapshot.header, state, &pki, &api, &target, &dir)
    });
    let written = written.context("failed to start the async runtime")?;
    runtime.stop();
    let report = written?;
    match args.output {
        OutputFormat::Json => print::json(&kactor_json::to_value(&report)?),
        OutputFormat::Text => render(&report).iter().for_each(|it| println!("{}", escape(it))),
    }
    Ok(ExitCode::SUCCESS)
}

fn read(args: &ExportArgs) -> anyhow::Result<(SnapshotFileInfo, ClusterState)> {
    if let Some(file) = &args.from_snapshot {
        return source::read_local(file, args.age_identity.as_deref());
    }
    let client = if args.remote.is_remote() {
        args.remote.client(None)?
    } else {
        let dir = DataDir::find(args.data_dir.as_deref())?;
        if dir.lock_holder()?.is_none() {
            return source::read_stopped(&dir, "export");
        }
        ApiClient::for_data_dir(&dir)?
    };
    source::download(&client).context("failed to copy the cluster")
}

fn render(report: &ExportReport) -> Vec<String> {
    let (n_objects, dir) = (report.copied.values().sum::<u64>(), report.directory.display());
    let mut lines = vec![
        format!("exported {n_objects} objects to {dir}"),
        "Secrets are encrypted with the key in encryption.yaml. Anyone who can read the directory controls the \
         cluster."
            .to_owned(),
    ];
    for (outcome, heading) in HEADINGS {
        let entries: Vec<_> = report.entries.iter().filter(|it| it.outcome == outcome).collect();
        if !entries.is_empty() {
            lines.extend([String::new(), format!("{heading}:")]);
        }
        let limit = if outcome == Outcome::Changed { usize::MAX } else { SUBJECTS_MAX };
        for entry in entries {
            lines.extend(entry.subjects.iter().take(limit).map(|it| format!("  {it}")));
            if entry.subjects.len() > limit {
                lines.push(format!("  and {} more", entry.subjects.len() - limit));
            }
            lines.push(format!("    {}", entry.reason));
        }
    }
    lines.extend([
        String::new(),
        "Stop kactor on every host. Then run the first command once (with etcd 3.4, use etcdctl), and the others"
            .to_owned(),
        "as services. They are also in commands.txt, and admin.conf is a kubeconfig.".to_owned(),
        String::new(),
    ]);
    lines.extend(export::shell_text(&report.commands).lines().map(str::to_owned));
    lines
}
