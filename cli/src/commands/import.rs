//! `kactor import`: copies another cluster into a new data directory, and prints what became of its objects.

use std::process::ExitCode;

use anyhow::Context;
use kactor_data_dir::DataDir;
use kactor_migration::destination;
use kactor_migration::import::Import;
use kactor_migration::k3s::K3sSource;
use kactor_migration::live::LiveSource;
use kactor_migration::plan::{Outcome, Plan};
use kactor_migration::settings::{self, ClusterSettings};
use kactor_migration::source::{self, Source};
use kactor_runtime::env::{Env, HostRuntime};
use kactor_text::terminal::escape;

use crate::flags::OutputFormat;
use crate::flags::import::ImportArgs;
use crate::progress::Progress;
use crate::{command_line, print};

mod leftovers;

const BAR_WIDTH: u64 = 24;
/// The text form lists this many subjects of an entry. The JSON form has all.
const SUBJECTS_MAX: usize = 12;
const HEADINGS: [(Outcome, &str); 5] = [
    (Outcome::Changed, "Copied with a change"),
    (Outcome::Replaced, "Replaced by a built-in part"),
    (Outcome::Dropped, "Dropped"),
    (Outcome::Note, "Good to know"),
    (Outcome::WillNotWork, "Will not work"),
];

pub fn run(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    if !args.dry_run {
        destination::check(&dir)?;
    }
    let runtime = HostRuntime::start();
    let imported = runtime.block_on(import(runtime.env(), &dir, args));
    let imported = imported.context("failed to start the async runtime")?;
    runtime.stop();
    let plan = imported?;
    match args.output {
        OutputFormat::Json => print::json(&kactor_json::to_value(&plan)?),
        OutputFormat::Text => {
            print!("{}", render(&plan));
            if args.dry_run {
                println!("\nnothing was written, because of --dry-run");
            } else {
                println!(
                    "\nimported; stop the source's control plane, and start the cluster with:"
                );
                println!("  kactor up --data-dir {}", escape(&dir.root().to_string_lossy()));
            }
        }
    }
    leftovers::offer_removal(args, &dir, &plan.settings);
    Ok(ExitCode::SUCCESS)
}

async fn import(env: &Env, dir: &DataDir, args: &ImportArgs) -> anyhow::Result<Plan> {
    let mut keys = args.pki.clone();
    let mut source: Box<dyn Source> = match &args.from_k3s {
        Some(k3s_dir) => {
            let k3s = K3sSource::open(k3s_dir, args.k3s_config.as_deref())?;
            keys = keys.or_else(|| Some(k3s.tls_dir()));
            Box::new(k3s)
        }
        None => {
            let file = args.from_kubeconfig.as_deref().context("pass --from-kubeconfig")?;
            Box::new(LiveSource::from_kubeconfig(env, file, args.from_context.as_deref())?)
        }
    };
    let mut line = Progress::new(env);
    let mut on_progress = |it: source::Progress<'_>| line.show_throttled(&progress_bar(it));
    let given = given_settings(args);
    let import =
        Import::prepare(env, source.as_mut(), keys.as_deref(), given, &mut on_progress).await?;
    command_line::check_settings(import.settings())
        .context("kactor cannot start with the source's settings")?;
    let plan = import.plan();
    if !args.dry_run {
        import.write(env, dir, &mut on_progress).await?;
    }
    Ok(plan)
}

fn given_settings(args: &ImportArgs) -> ClusterSettings {
    let mut given = ClusterSettings::default();
    for (flag, value) in
        [(settings::SERVICE_CIDR, &args.service_cidr), (settings::POD_CIDR, &args.pod_cidr)]
    {
        if let Some(value) = value {
            given.set(flag, value);
        }
    }
    args.disable.iter().for_each(|it| given.add(settings::DISABLE, it.name()));
    given
}

fn progress_bar(progress: source::Progress<'_>) -> String {
    let n_filled = (progress.done * BAR_WIDTH / progress.total.max(1)).min(BAR_WIDTH);
    let (filled, empty) =
        ("#".repeat(n_filled as usize), "-".repeat((BAR_WIDTH - n_filled) as usize));
    format!("[{filled}{empty}] {}", progress.step)
}

fn render(plan: &Plan) -> String {
    let n_objects: u64 = plan.copied.values().sum();
    let mut lines = vec![format!("Source: {}", plan.source), String::new()];
    lines.push(format!("Copied, {n_objects} objects:"));
    lines.extend(plan.copied.iter().map(|(resource, count)| format!("{count:>8} {resource}")));
    lines.extend([String::new(), "Settings for `kactor up`:".to_owned()]);
    lines.extend(
        plan.settings.iter().map(|(flag, values)| format!("  {flag}: {}", values.join(","))),
    );
    for (outcome, heading) in HEADINGS {
        let entries: Vec<_> = plan.entries.iter().filter(|it| it.outcome == outcome).collect();
        if !entries.is_empty() {
            lines.extend([String::new(), format!("{heading}:")]);
        }
        for entry in entries {
            lines.extend(entry.subjects.iter().take(SUBJECTS_MAX).map(|it| format!("  {it}")));
            if entry.subjects.len() > SUBJECTS_MAX {
                let n_more = entry.subjects.len() - SUBJECTS_MAX;
                lines.push(format!("  and {n_more} more, which `-o json` lists"));
            }
            lines.push(format!("    -> {}", entry.reason));
        }
    }
    lines.iter().flat_map(|it| [escape(it), "\n".into()]).collect()
}

#[cfg(test)]
mod tests {
    use kactor_migration::plan::PlanEntry;

    use super::*;

    #[test]
    fn renders_reasons_and_escapes_names() {
        let subjects = vec!["pods a/\x1b[2J".to_owned(); SUBJECTS_MAX + 2];
        let entry = PlanEntry { outcome: Outcome::Dropped, reason: "why".to_owned(), subjects };
        let copied = [("pods".to_owned(), 3), ("secrets".to_owned(), 4)].into();
        let text = render(&Plan { copied, entries: vec![entry], ..Plan::default() });
        assert!(text.contains("Copied, 7 objects:") && text.contains("\nDropped:\n"), "{text}");
        assert!(text.ends_with("  and 2 more, which `-o json` lists\n    -> why\n"), "{text}");
        assert!(!text.contains('\x1b') && !text.contains("Will not work"), "{text}");
        let bar = progress_bar(source::Progress { step: "reading", done: 1, total: 4 });
        assert_eq!(bar, "[######------------------] reading");
    }
}
