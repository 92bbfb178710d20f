//! Runs the operations of one workload on a fresh control plane.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_api::{Operation, Resource};
use kactor_runtime::env::{Executor, TaskHandle};
use serde_json::{Value, json};

use crate::bindings::BindTimes;
use crate::clients::create_objects;
use crate::config::{Workload, text};
use crate::resource_usage::UsageSample;
use crate::target::BenchTarget;
use crate::template::{Template, priority_class_name};

/// The templates for operations that name none.
const DEFAULT_NODE_TEMPLATE: &str = "../templates/node-default.yaml";
const DEFAULT_POD_TEMPLATE: &str = "../templates/pod-default.yaml";
/// How long an `Attempted` barrier waits for the scheduler to see the created Pods.
const ATTEMPTED_DELAY: Duration = Duration::from_secs(1);

/// The result for the Pods that the workload measures.
#[derive(Debug, Clone)]
pub struct Measurement {
    pub n_nodes: usize,
    pub n_pods: usize,
    pub per_second: f64,
    pub breakdown: Vec<String>,
}

/// When timing starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TimingStart {
    /// Pods are bound while others are created, as in Kubernetes' CI.
    FirstCreate,
    /// The scheduler sees no Pod until all are stored.
    AllStored,
}

pub struct WorkloadRun {
    timing_start: TimingStart,
    target: Arc<BenchTarget>,
    workload: Workload,
    bind_times: BindTimes,
    n_nodes: usize,
    /// The names of the Pods created in each namespace.
    namespaces: BTreeMap<String, Vec<String>>,
    /// The Pods that have not been waited for yet, by namespace.
    pending: Vec<(String, Vec<String>)>,
    background: Vec<TaskHandle>,
    measured: Option<Measurement>,
}

/// Runs the workload, then stops the control plane.
pub async fn run(
    target: BenchTarget,
    workload: &Workload,
    timing_start: TimingStart,
) -> anyhow::Result<Measurement> {
    let target = Arc::new(target);
    let mut run = WorkloadRun {
        timing_start,
        bind_times: target.bind_times(),
        target: target.clone(),
        workload: workload.clone(),
        n_nodes: 0,
        namespaces: BTreeMap::new(),
        pending: Vec::new(),
        background: Vec::new(),
        measured: None,
    };
    let mut result = Ok(());
    for (nth, op) in workload.ops.iter().enumerate() {
        result = run.perform(nth, op).await.with_context(|| text(op, "opcode").to_owned());
        if result.is_err() {
            break;
        }
    }
    run.background.iter().for_each(TaskHandle::abort);
    target.stop().await;
    result?;
    run.measured.context("no operation collects metrics")
}

fn core_resource(resource: &str) -> Resource {
    Resource::new("", "v1", resource)
}

fn count(op: &Value) -> usize {
    op["count"].as_u64().and_then(|it| usize::try_from(it).ok()).unwrap_or(1)
}

/// Returns the core-group resource for a kind.
fn resource_of(kind: &str, namespace: &str) -> Resource {
    let resource = core_resource(&format!("{}s", kind.to_lowercase()));
    match kind {
        "Node" | "Namespace" | "PersistentVolume" => resource,
        _ => resource.in_namespace(namespace),
    }
}

impl WorkloadRun {
    async fn perform(&mut self, nth: usize, op: &Value) -> anyhow::Result<()> {
        // An operation without a namespace gets its own, named after its index.
        let namespace = match text(op, "namespace") {
            "" => format!("namespace-{nth}"),
            named => named.to_owned(),
        };
        match text(op, "opcode") {
            "createNodes" => self.create_nodes(op).await,
            "createNamespaces" => {
                let template = self.template(op, "namespaceTemplatePath", "")?;
                for it in 0..count(op) {
                    let name = format!("{}-{it}", text(op, "prefix"));
                    self.ensure_namespace(&name, template.as_ref()).await?;
                }
                Ok(())
            }
            "createPods" => self.create_pods(op, &namespace).await,
            "createPodSets" => {
                for it in 0..count(op) {
                    let namespace = format!("{}-{it}", text(op, "namespacePrefix"));
                    self.create_pods(&op["createPodsOp"], &namespace).await?;
                }
                Ok(())
            }
            "createAny" => {
                self.ensure_namespace(&namespace, None).await?;
                let template = self.template(op, "templatePath", "")?.context("no template")?;
                let resource = resource_of(template.kind(), &namespace);
                create_objects(&self.target, &resource, 1, move |it| template.render(it)).await?;
                Ok(())
            }
            "deletePods" => self.delete_pods(op, &namespace).await,
            "churn" => self.churn(op, &namespace).await,
            "barrier" => self.barrier(op).await,
            other => bail!("unknown operation {other}"),
        }
    }

    /// Reads the template that the operation names, or `default`. Returns `None` if both are empty.
    fn template(&self, op: &Value, field: &str, default: &str) -> anyhow::Result<Option<Template>> {
        let path = op[field].as_str().unwrap_or(default);
        if path.is_empty() {
            return Ok(None);
        }
        Template::read(&self.workload.dir.join(path)).map(Some)
    }

    async fn create_nodes(&mut self, op: &Value) -> anyhow::Result<()> {
        let template =
            self.template(op, "nodeTemplatePath", DEFAULT_NODE_TEMPLATE)?.context("no template")?;
        let (first, op, n) = (self.n_nodes, op.clone(), count(op));
        let build_body = move |it: usize| template.node(first, it, &op);
        let created = create_objects(&self.target, &core_resource("nodes"), n, build_body).await?;
        self.target.keep_alive(&created.names);
        self.target.wait_nodes_ready().await?;
        self.n_nodes += n;
        Ok(())
    }

    /// Creates the namespace and its default ServiceAccount, unless it exists.
    async fn ensure_namespace(
        &mut self,
        name: &str,
        template: Option<&Template>,
    ) -> anyhow::Result<()> {
        if self.namespaces.contains_key(name) {
            return Ok(());
        }
        self.namespaces.insert(name.to_owned(), Vec::new());
        let mut namespace = match template {
            Some(template) => template.render(0),
            None => json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {}}),
        };
        namespace["metadata"]["name"] = json!(name);
        let result = self
            .target
            .request(core_resource("namespaces"), Operation::Create, Some(namespace))
            .await;
        result.map_err(|it| anyhow::anyhow!("namespace {name}: {}", it.message))?;
        // Unlike upstream's benchmark, this one runs controllers, which may already have created the ServiceAccount.
        let account = json!({"metadata": {"name": "default"}});
        let accounts = core_resource("serviceaccounts").in_namespace(name);
        match self.target.request(accounts, Operation::Create, Some(account)).await {
            Err(error) if error.code != 409 => {
                bail!("failed to create the ServiceAccount: {}", error.message)
            }
            _ => Ok(()),
        }
    }

    async fn ensure_priority_class(&self, priority: i64) -> anyhow::Result<()> {
        let class = json!({
            "apiVersion": "scheduling.k8s.io/v1",
            "kind": "PriorityClass",
            "metadata": {"name": priority_class_name(priority)},
            "value": priority,
        });
        let classes = Resource::new("scheduling.k8s.io", "v1", "priorityclasses");
        match self.target.request(classes, Operation::Create, Some(class)).await {
            Err(status) if status.code != 409 => {
                bail!("failed to create the PriorityClass: {}", status.message)
            }
            _ => Ok(()),
        }
    }

    async fn create_pods(&mut self, op: &Value, namespace: &str) -> anyhow::Result<()> {
        self.ensure_namespace(namespace, None).await?;
        let default = self.workload.pod_template.as_deref().unwrap_or(DEFAULT_POD_TEMPLATE);
        let template = self.template(op, "podTemplatePath", default)?.context("no template")?;
        if let Some(priority) = template.priority() {
            self.ensure_priority_class(priority).await?;
        }
        let (store, pods) = (self.target.store(), core_resource("pods").in_namespace(namespace));
        let should_pause =
            self.timing_start == TimingStart::AllStored && op["collectMetrics"] == true;
        let pause_guard = should_pause.then(|| self.target.pause()).flatten();
        let mut before = store.as_ref().map(UsageSample::take);
        let mut created =
            create_objects(&self.target, &pods, count(op), move |it| template.pod(it)).await?;
        // Resume the scheduler at the end of this block, and start timing from the last stored Pod.
        if let Some(_dropped_here) = pause_guard {
            created.first = created.first.and(Some(created.last));
            before = store.as_ref().map(UsageSample::take);
        }
        self.namespaces.entry(namespace.to_owned()).or_default().extend_from_slice(&created.names);
        if op["skipWaitToCompletion"] == true {
            self.pending.push((namespace.to_owned(), created.names));
            return Ok(());
        }
        let last =
            self.bind_times.wait_for_all(&self.target.env, namespace, &created.names).await?;
        if op["collectMetrics"] != true {
            return Ok(());
        }
        let first = created.first.context("nothing was created")?;
        let elapsed = last.saturating_sub(first).max(Duration::from_millis(1));
        let n_pods = created.names.len();
        let create_time = created.last.saturating_sub(first);
        let mut breakdown = vec![format!(
            "{:.2} s to the last binding: {:.2} s while Pods were created, {:.2} s more",
            elapsed.as_secs_f64(),
            create_time.as_secs_f64(),
            elapsed.saturating_sub(create_time).as_secs_f64()
        )];
        if let Some((store, before)) = store.zip(before) {
            breakdown.extend(UsageSample::take(&store).describe_since(&before, &store));
        }
        let per_second = n_pods as f64 / elapsed.as_secs_f64();
        self.measured = Some(Measurement { n_nodes: self.n_nodes, n_pods, per_second, breakdown });
        Ok(())
    }

    /// Deletes the Pods of one namespace sequentially, at the requested rate.
    async fn delete_pods(&mut self, op: &Value, namespace: &str) -> anyhow::Result<()> {
        let names = self.namespaces.get_mut(namespace).map(std::mem::take).unwrap_or_default();
        let per_second = op["deletePodsPerSecond"].as_u64().unwrap_or(u64::MAX).max(1);
        let pause = Duration::from_secs(1) / u32::try_from(per_second).unwrap_or(u32::MAX);
        let (target, pods) = (self.target.clone(), core_resource("pods").in_namespace(namespace));
        let work = async move {
            for name in names {
                let _ = target.request(pods.clone().named(&name), Operation::Delete, None).await;
                target.env.sleep(pause).await;
            }
        };
        if op["skipWaitToCompletion"] == true {
            self.background.push(self.target.env.spawn(Executor::Http(0), work));
        } else {
            work.await;
        }
        Ok(())
    }

    /// Runs until the workload ends. Mode `create` keeps creating objects; `recreate` creates a batch and deletes it
    /// again.
    async fn churn(&mut self, op: &Value, namespace: &str) -> anyhow::Result<()> {
        self.ensure_namespace(namespace, None).await?;
        let mut templates = Vec::new();
        for path in op["templatePaths"].as_array().into_iter().flatten() {
            let path = self.workload.dir.join(path.as_str().unwrap_or_default());
            let template = Template::read(&path)?;
            if let Some(priority) = template.priority() {
                self.ensure_priority_class(priority).await?;
            }
            templates.push((resource_of(template.kind(), namespace), template));
        }
        let recreates = match text(op, "mode") {
            "create" => false,
            "recreate" => true,
            other => bail!("unknown churn mode {other}"),
        };
        let n_each = if recreates { count(&json!({"count": op["number"]})) } else { 1 };
        let pause = Duration::from_millis(op["intervalMilliseconds"].as_u64().unwrap_or(1000));
        let target = self.target.clone();
        let work = async move {
            loop {
                let mut created = Vec::new();
                for (resource, template) in &templates {
                    for nth in 0..n_each {
                        let body = Some(template.pod(nth));
                        let result =
                            target.request(resource.clone(), Operation::Create, body).await;
                        let name = result.ok().flatten();
                        created.extend(name.map(|it| resource.clone().named(&it)));
                        target.env.sleep(pause).await;
                    }
                }
                if recreates {
                    for it in created {
                        let _ = target.request(it, Operation::Delete, None).await;
                        target.env.sleep(pause).await;
                    }
                }
            }
        };
        self.background.push(self.target.env.spawn(Executor::Http(0), work));
        Ok(())
    }

    /// Waits for the Pods of earlier operations to be bound, or only attempted.
    async fn barrier(&mut self, op: &Value) -> anyhow::Result<()> {
        if text(op, "stageRequirement") == "Attempted" {
            self.target.env.sleep(ATTEMPTED_DELAY).await;
            return Ok(());
        }
        for (namespace, names) in std::mem::take(&mut self.pending) {
            self.bind_times.wait_for_all(&self.target.env, &namespace, &names).await?;
        }
        Ok(())
    }
}
