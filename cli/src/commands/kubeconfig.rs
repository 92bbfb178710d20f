//! `kactor kubeconfig`: prints the admin kubeconfig, or merges it into a file.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use kactor_cluster::host::HostRole;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;

use crate::flags::KubeconfigArgs;
use crate::flags::remote::RemoteArgs;
use crate::kubeconfig_file::{add_context, parse};

pub fn run(args: &KubeconfigArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    if args.data_dir.is_none()
        && !dir.kubeconfig().exists()
        && let Some(cluster) = RemoteArgs::default().local_cluster(None)
    {
        print_or_merge(&cluster.files()?, args.merge.as_deref())?;
        return Ok(ExitCode::SUCCESS);
    }
    if HostIdentity::read(&dir)?.is_some_and(|it| it.role == HostRole::Worker) {
        bail!(
            "{} belongs to a worker, which has no admin kubeconfig; run `kactor kubeconfig` on a control \
                 host (its server address can be any host of the cluster)",
            dir.root().display()
        );
    }
    print_or_merge(&dir, args.merge.as_deref())?;
    Ok(ExitCode::SUCCESS)
}

pub fn print_or_merge(dir: &DataDir, merge: Option<&Path>) -> anyhow::Result<()> {
    let path = dir.kubeconfig();
    let text = std::fs::read_to_string(&path)
        .with_context(|| format!("failed to read {}; `kactor up` creates it", path.display()))?;
    match merge {
        None => print!("{text}"),
        Some(file) => {
            let admin_kubeconfig = parse(&path, &text)?;
            let merged = add_context(dir, &[file.to_owned()], &admin_kubeconfig)?;
            println!("merged context {} into {}", merged.context, merged.file.display());
        }
    }
    Ok(())
}
