//! Makes `kactor up --demo` work for any user: with real pods where that is possible, and otherwise with simulated ones.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use kactor_client::ApiClient;
use kactor_client::admin_api::settings::SettingSource;
use kactor_client::blocking::block_on;
use kactor_client::kubeconfig::Kubeconfig;
use kactor_data_dir::DataDir;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_json::json;
use kactor_local::spec::ClusterSpec;
use kactor_local::{ClusterStore, LocalCluster, WhenMissing};
use kactor_runtime::env::Env;

use super::report::print_line;
use crate::commands::cluster::{self, OnFailure};
use crate::commands::doctor;
use crate::flags::UpArgs;
use crate::flags::cluster::StartFlags;
use crate::signals::StopSignals;
use crate::{container_check, sudo};

const NAME: &str = "demo";
const HOST: &str = "hello.localhost";
const INGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_SECONDS: u64 = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) enum DemoChoice {
    AsRequested,
    /// An ordinary user's demo, which is ready.
    Local(Box<LocalCluster>),
    Simulated {
        reason: anyhow::Error,
    },
}

pub(super) fn choose(args: &UpArgs, dir: &DataDir) -> DemoChoice {
    let is_open = args.demo && args.runtime.is_none() && !args.api_only && args.join.is_none();
    let is_member =
        HostIdentity::read(dir).map_or(true, |it| it.is_some_and(|it| it.reuses_saved_flags()));
    // A host that has run containers must never continue with simulated ones.
    if !is_open || is_member || [dir.images(), dir.docker(), dir.cri()].iter().any(|it| it.exists())
    {
        return DemoChoice::AsRequested;
    }
    let choice = match nix::unistd::geteuid().is_root() {
        true => doctor::check_containers_can_run().map(|()| DemoChoice::AsRequested),
        false => start_local_cluster(args).map(Box::new).map(DemoChoice::Local),
    };
    choice.unwrap_or_else(|reason| DemoChoice::Simulated { reason })
}

fn start_local_cluster(args: &UpArgs) -> anyhow::Result<LocalCluster> {
    let mut given = args.settings.iter().filter(|it| it.source != SettingSource::Default);
    if let Some(flag) =
        given.find(|it| !["demo", "kubeconfig", "verbose", "config"].contains(&it.name.as_str()))
    {
        anyhow::bail!(
            "with --{}, real pods need root; omit it, or run `kactor cluster create`",
            flag.name
        );
    }
    kactor_local::check_requirements()?;
    container_check::run()?;
    let (store, name) = (ClusterStore::of_this_user()?, NAME.parse()?);
    let existing = store.find(&name)?;
    let kubeconfig = args.kubeconfig.clone();
    let flags = StartFlags { kubeconfig, timeout: TIMEOUT_SECONDS };
    let spec = ClusterSpec { up_flags: vec!["--demo".to_owned()], ..ClusterSpec::new(1) };
    let started = match existing {
        None => cluster::create(&store, &name, spec, &flags, OnFailure::Delete)?,
        Some(existing) => {
            ensure!(
                existing.spec.up_flags == spec.up_flags,
                "you have another local cluster named {NAME}"
            );
            cluster::start(&existing, &flags, WhenMissing::Warn)?
        }
    };
    started.print().map(|()| started.cluster)
}

/// Stays in the foreground as `up` does, and stops the cluster on Ctrl-C.
pub(super) fn attend(cluster: &LocalCluster, args: &UpArgs) -> anyhow::Result<ExitCode> {
    block_on(async {
        let mut signals = StopSignals::install()?;
        let published = tokio::select! {
            biased;
            () = signals.recv() => return Ok(()),
            result = async { anyhow::Ok(publish(cluster, &wait_for_pods(cluster).await?).await) } => result?,
        };
        match published {
            Ok(url) => print_line(&format!("  open       {url}")),
            Err(error) => cluster::warn(&format!("the demo has no URL: {error:#}")),
        }
        let flag = args.kubeconfig.iter().map(|it| format!(" --kubeconfig {}", it.display()));
        let (flag, kactor) = (String::from_iter(flag), sudo::kactor());
        print_line(
            "  demo       its pods are running, without root. Try next, in another terminal:",
        );
        print_line(&format!("  kubectl{flag} get pods -o wide"));
        print_line(&format!(
            "  kubectl{flag} exec deployment/hello -- kactor demo-client http://hello"
        ));
        print_line(&format!("  {kactor} why deployment/hello{flag}"));
        print_line(&format!(
            "Ctrl-C stops the cluster; `{kactor} cluster delete {NAME}` removes it."
        ));
        signals.recv().await;
        Ok(())
    })?;
    cluster.lock()?.stop()?;
    Ok(ExitCode::SUCCESS)
}

/// The machine does not reach a Service's address, so the demo gets an Ingress. Returns its URL once that answers.
async fn publish(cluster: &LocalCluster, client: &ApiClient) -> anyhow::Result<String> {
    let backend = json!({ "service": { "name": "hello", "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": { "name": "hello" },
        "spec": { "rules": [{ "host": HOST, "http": { "paths": paths } }] },
    });
    let response =
        client.post("/apis/networking.k8s.io/v1/namespaces/default/ingresses", &ingress).await?;
    if response.code != 409 {
        response.json()?;
    }
    let (env, port) = (Env::host(), cluster.spec.ports.http);
    let answered = async {
        while !cluster.ingress_answers(HOST).await {
            env.sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = answered => Ok(format!("http://{HOST}:{port}")),
        () = env.sleep(INGRESS_TIMEOUT) => anyhow::bail!("its Ingress does not answer on port {port}"),
    }
}

async fn wait_for_pods(cluster: &LocalCluster) -> anyhow::Result<ApiClient> {
    let (env, file) = (Env::host(), cluster.files()?.kubeconfig());
    let client = Kubeconfig::read(&file)?.into_client(None)?;
    let deadline = env.monotonic() + Duration::from_secs(TIMEOUT_SECONDS);
    loop {
        let response = client.get("/apis/apps/v1/namespaces/default/deployments/hello").await;
        let is_ready =
            |it: kactor_json::Value| it["status"]["readyReplicas"] == it["spec"]["replicas"];
        if response.and_then(|it| it.json()).is_ok_and(is_ready) {
            return Ok(client);
        }
        ensure!(
            env.monotonic() < deadline,
            "the demo's pods are not ready; run `kactor cluster logs {NAME}`"
        );
        env.sleep(POLL_INTERVAL).await;
    }
}
