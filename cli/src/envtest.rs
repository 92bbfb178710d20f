//! kactor under the names `kube-apiserver` and `etcd`, as `kactor envtest` installs it.

use std::path::Path;
use std::process::ExitCode;

use anyhow::anyhow;
use kactor_runtime::env::{Env, HostRuntime};
use kactor_text::format::error_chain;

use self::flags::{FlagTable, GoFlags};
use crate::envtest::server::parent::{CHECK_INTERVAL, ParentProcess};
use crate::envtest::server::{EnvtestServer, etcd};
use crate::signals::StopSignals;

mod config;
mod flags;
mod server;
pub mod switches;

pub const PROGRAMS: [&str; 2] = ["kube-apiserver", "etcd"];

/// Returns `None` if the binary runs under another name.
pub fn main(argv: &[String]) -> Option<ExitCode> {
    let path = std::env::args_os().next()?;
    let program = PROGRAMS.into_iter().find(|it| Path::new(&path).ends_with(it))?;
    let result = match program {
        "etcd" => run(program, flags::ETCD, argv, run_etcd),
        _ => run(program, flags::API_SERVER, argv, run_api_server),
    };
    Some(result.map_or_else(|error| fail(program, &error), |()| ExitCode::SUCCESS))
}

fn fail(program: &str, error: &anyhow::Error) -> ExitCode {
    use std::io::Write;
    // The test process, which reads stderr, may have died.
    let _ = writeln!(std::io::stderr(), "{program} (kactor): {}", error_chain(error));
    ExitCode::FAILURE
}

fn run(
    program: &str,
    table: FlagTable,
    argv: &[String],
    serve: fn(&GoFlags) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if argv.iter().any(|it| it == "--help" || it == "-h") {
        // envtest looks for lines that start with a flag, to decide whether to pass it.
        println!("{program} for envtest, provided by kactor. It accepts these flags:");
        flags::names(table).for_each(|it| println!("  --{it}"));
    } else if argv.iter().any(|it| it == "--version") {
        println!("Kubernetes {}", kactor_apiserver::version::GIT_VERSION);
    } else {
        serve(&GoFlags::parse(table, argv)?)?;
    }
    Ok(())
}

fn run_etcd(flags: &GoFlags) -> anyhow::Result<()> {
    etcd::serve(flags.required("listen-client-urls")?, Path::new(flags.required("data-dir")?))
}

fn run_api_server(flags: &GoFlags) -> anyhow::Result<()> {
    crate::logging::log_to_stderr("warn");
    let runtime = HostRuntime::start();
    let result = runtime.block_on(serve_api(runtime.env(), flags));
    // The exit ends the threads and frees the memory faster than they would themselves.
    std::mem::forget(runtime);
    result?
}

async fn serve_api(env: &Env, flags: &GoFlags) -> anyhow::Result<()> {
    let parent = ParentProcess::new(Path::new(flags.last("cert-dir").unwrap_or_default()));
    let mut signals = StopSignals::install()?;
    let server = EnvtestServer::start(env, config::read(flags)?).await?;
    tracing::info!(address = %server.address(), "serving the API");
    let orphaned = async {
        while !parent.clean_up_if_dead() {
            env.sleep(CHECK_INTERVAL).await;
        }
    };
    let result = tokio::select! {
        biased;
        () = signals.recv() => Ok(()),
        () = orphaned => Ok(()),
        reason = server.wait_for_failure() => Err(anyhow!("fatal error: {reason}")),
    };
    result.and(server.stop().await)
}
