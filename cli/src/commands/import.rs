//! `kactor import`: copies another cluster into a new data directory, and prints what became of its objects.

use std::process::ExitCode;

use anyhow::Context;
use kactor_data_dir::DataDir;
use kactor_migration::destination;
use kactor_migration::import::{Import, ImportOptions};
use kactor_migration::k3s::K3sSource;
use kactor_migration::live::LiveSource;
use kactor_migration::plan::Plan;
use kactor_migration::settings::{self, ClusterSettings};
use kactor_migration::source::{self, Source};
use kactor_runtime::env::{Env, HostRuntime};
use kactor_text::terminal::escape;

use self::protections::LossPolicy;
use crate::flags::OutputFormat;
use crate::flags::import::ImportArgs;
use crate::print;
use crate::progress::Progress;
use crate::shell::shell_quote;

mod backends;
mod leftovers;
pub(super) mod plan_text;
pub(super) mod protections;
pub(super) mod rehearsal;
pub(super) mod settings_check;

pub fn run(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    if !args.dry_run {
        kactor_host::data_disk::check_mounted(&dir)?;
        destination::check(&dir)?;
    }
    let runtime = HostRuntime::start();
    let imported = runtime.block_on(import(runtime.env(), &dir, args));
    let imported = imported.context("failed to start the async runtime")?;
    runtime.stop();
    let (plan, policy) = imported?;
    match args.output {
        OutputFormat::Json => print::json(&kactor_json::to_value(&plan)?),
        OutputFormat::Text => {
            print!("{}{}", plan_text::render(&plan), plan_text::join_commands(&plan))
        }
    }
    policy.enforce(&plan)?;
    match (args.output, args.dry_run) {
        (OutputFormat::Json, _) => {}
        (OutputFormat::Text, true) => println!("\nnothing was written, because of --dry-run"),
        (OutputFormat::Text, false) => {
            println!("\nimported; stop the source's control plane, and start the cluster with:");
            println!(
                "  kactor up --data-dir {}",
                escape(&shell_quote(&dir.root().to_string_lossy()))
            );
        }
    }
    leftovers::offer_removal(args, &dir, &plan.settings);
    Ok(ExitCode::SUCCESS)
}

/// Writes nothing if the returned policy rejects the plan.
async fn import<'a>(
    env: &Env,
    dir: &DataDir,
    args: &'a ImportArgs,
) -> anyhow::Result<(Plan, LossPolicy<'a>)> {
    let mut keys = args.pki.clone();
    let mut policy = LossPolicy {
        accepted: &args.accept_loss,
        is_strict: args.strict,
        keeps_rejected_settings: args.from_k3s.is_some(),
    };
    let mut source: Box<dyn Source> = match &args.from_k3s {
        Some(k3s_dir) => {
            let mut k3s = K3sSource::open(k3s_dir, args.k3s_config.as_deref())?;
            k3s.snapshot.clone_from(&args.etcd_snapshot);
            if !args.dry_run {
                k3s.ensure_no_containers()?;
            }
            policy.is_strict |= k3s.reads_etcd();
            keys = keys.or_else(|| Some(k3s.tls_dir()));
            Box::new(k3s)
        }
        None => {
            let file = args.from_kubeconfig.as_deref().context("pass --from-kubeconfig")?;
            Box::new(LiveSource::from_kubeconfig(env, file, args.from_context.as_deref())?)
        }
    };
    let mut line = Progress::new(env);
    let mut on_progress =
        |it: source::Progress<'_>| line.show_throttled(&plan_text::progress_bar(it));
    let options = ImportOptions { dir, keys: keys.as_deref(), settings: given_settings(args) };
    let mut import = Import::prepare(env, source.as_mut(), options, &mut on_progress).await?;
    let Import { settings, files, inventory, .. } = &mut import;
    let checked = settings_check::check(env, (settings, files), inventory, &policy)?;
    rehearsal::check_objects(env, inventory, &checked).await?;
    rehearsal::report_images(inventory, &checked);
    let plan = import.plan();
    if !args.dry_run && policy.allows(&plan) {
        import.write(env, dir, &mut on_progress).await?;
    }
    Ok((plan, policy))
}

fn given_settings(args: &ImportArgs) -> ClusterSettings {
    let mut given = ClusterSettings::default();
    for (flag, value) in [
        (settings::SERVICE_CIDR, &args.service_cidr),
        (settings::POD_CIDR, &args.pod_cidr),
        (settings::NODE_NAME, &args.node_name),
    ] {
        if let Some(value) = value {
            given.set(flag, value);
        }
    }
    args.disable.iter().for_each(|it| given.add(settings::DISABLE, it.name()));
    given
}
