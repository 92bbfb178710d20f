//! One workload from its first operation to its last, on a control plane of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use kactor_api::{Operation, Resource};
use kactor_runtime::env::{Lane, TaskHandle};
use serde_json::{Value, json};

use crate::bound::Bound;
use crate::clients::create;
use crate::config::{Workload, text};
use crate::spent::Spent;
use crate::subject::Subject;
use crate::template::{Template, class_of};

/// Where an operation that names no template takes it.
const NODE: &str = "../templates/node-default.yaml";
const POD: &str = "../templates/pod-default.yaml";
/// Until the scheduler has seen what was created, for a barrier that asks no more.
const SEEN_AFTER: Duration = Duration::from_secs(1);

/// What came of the Pods that the workload measures.
#[derive(Debug, Clone)]
pub struct Measured {
    pub n_nodes: usize,
    pub n_pods: usize,
    pub per_second: f64,
    pub spent: Vec<String>,
}

/// When the clock begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Since {
    /// Pods are bound while others are created, as in Kubernetes' CI.
    FirstCreate,
    /// Nobody has seen a Pod until all are stored.
    AllStored,
}

pub struct Run {
    since: Since,
    subject: Arc<Subject>,
    workload: Workload,
    bound: Bound,
    n_nodes: usize,
    /// With the names of the Pods that were created in each.
    namespaces: BTreeMap<String, Vec<String>>,
    /// Namespaces with the names of Pods that nobody has waited for.
    left: Vec<(String, Vec<String>)>,
    aside: Vec<TaskHandle>,
    measured: Option<Measured>,
}

/// Runs it to its end, and the control plane with it.
pub async fn run(subject: Subject, workload: &Workload, since: Since) -> anyhow::Result<Measured> {
    let subject = Arc::new(subject);
    let mut run = Run {
        since,
        bound: subject.bound(),
        subject: subject.clone(),
        workload: workload.clone(),
        n_nodes: 0,
        namespaces: BTreeMap::new(),
        left: Vec::new(),
        aside: Vec::new(),
        measured: None,
    };
    let mut ended = Ok(());
    for (nth, op) in workload.ops.iter().enumerate() {
        ended = run.perform(nth, op).await.with_context(|| text(op, "opcode").to_owned());
        if ended.is_err() {
            break;
        }
    }
    run.aside.iter().for_each(TaskHandle::abort);
    subject.stop().await;
    ended?;
    run.measured.context("no operation collects metrics")
}

fn core(resource: &str) -> Resource {
    Resource::new("", "v1", resource)
}

fn count(op: &Value) -> usize {
    op["count"].as_u64().and_then(|it| usize::try_from(it).ok()).unwrap_or(1)
}

/// Where objects of this kind are, in the core group.
fn resource_of(kind: &str, namespace: &str) -> Resource {
    let resource = core(&format!("{}s", kind.to_lowercase()));
    match kind {
        "Node" | "Namespace" | "PersistentVolume" => resource,
        _ => resource.in_namespace(namespace),
    }
}

impl Run {
    async fn perform(&mut self, nth: usize, op: &Value) -> anyhow::Result<()> {
        // Operations that name no namespace have one of their own, by their place.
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
                    self.namespace(&name, template.as_ref()).await?;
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
                self.namespace(&namespace, None).await?;
                let template = self.template(op, "templatePath", "")?.context("no template")?;
                let resource = resource_of(template.kind(), &namespace);
                create(&self.subject, &resource, 1, move |it| template.make(it)).await?;
                Ok(())
            }
            "deletePods" => self.delete_pods(op, &namespace).await,
            "churn" => self.churn(op, &namespace).await,
            "barrier" => self.barrier(op).await,
            other => bail!("the operation {other} is not known"),
        }
    }

    /// The file that the operation names, or the one that stands for it; none where neither is said.
    fn template(&self, op: &Value, field: &str, default: &str) -> anyhow::Result<Option<Template>> {
        let path = op[field].as_str().unwrap_or(default);
        if path.is_empty() {
            return Ok(None);
        }
        Template::read(&self.workload.folder.join(path)).map(Some)
    }

    async fn create_nodes(&mut self, op: &Value) -> anyhow::Result<()> {
        let template = self.template(op, "nodeTemplatePath", NODE)?.context("no template")?;
        let (first, op, n) = (self.n_nodes, op.clone(), count(op));
        let make = move |it: usize| template.node(first + it, &op);
        let created = create(&self.subject, &core("nodes"), n, make).await?;
        self.subject.keep_alive(&created.names);
        self.subject.until_settled().await?;
        self.n_nodes += n;
        Ok(())
    }

    /// Creates it once, with the account that its Pods run as.
    async fn namespace(&mut self, name: &str, template: Option<&Template>) -> anyhow::Result<()> {
        if self.namespaces.contains_key(name) {
            return Ok(());
        }
        self.namespaces.insert(name.to_owned(), Vec::new());
        let mut namespace = match template {
            Some(template) => template.make(0),
            None => json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {}}),
        };
        namespace["metadata"]["name"] = json!(name);
        let asked = self.subject.ask(core("namespaces"), Operation::Create, Some(namespace)).await;
        asked.map_err(|it| anyhow::anyhow!("namespace {name}: {}", it.message))?;
        // The peer has no controllers; kactor's may have been quicker.
        let account = json!({"metadata": {"name": "default"}});
        let accounts = core("serviceaccounts").in_namespace(name);
        match self.subject.ask(accounts, Operation::Create, Some(account)).await {
            Err(refusal) if refusal.code != 409 => bail!("its account: {}", refusal.message),
            _ => Ok(()),
        }
    }

    async fn priority_class(&self, priority: i64) -> anyhow::Result<()> {
        let class = json!({
            "apiVersion": "scheduling.k8s.io/v1",
            "kind": "PriorityClass",
            "metadata": {"name": class_of(priority)},
            "value": priority,
        });
        let classes = Resource::new("scheduling.k8s.io", "v1", "priorityclasses");
        match self.subject.ask(classes, Operation::Create, Some(class)).await {
            Err(status) if status.code != 409 => bail!("its priority: {}", status.message),
            _ => Ok(()),
        }
    }

    async fn create_pods(&mut self, op: &Value, namespace: &str) -> anyhow::Result<()> {
        self.namespace(namespace, None).await?;
        let default = self.workload.pod_template.as_deref().unwrap_or(POD);
        let template = self.template(op, "podTemplatePath", default)?.context("no template")?;
        if let Some(priority) = template.priority() {
            self.priority_class(priority).await?;
        }
        let (store, pods) = (self.subject.store(), core("pods").in_namespace(namespace));
        let waits = self.since == Since::AllStored && op["collectMetrics"] == true;
        let held = waits.then(|| self.subject.hold()).flatten();
        let mut before = store.as_ref().map(Spent::until_now);
        let mut created =
            create(&self.subject, &pods, count(op), move |it| template.pod(it)).await?;
        if let Some(_released_here) = held {
            created.first = created.first.and(Some(created.last));
            before = store.as_ref().map(Spent::until_now);
        }
        self.namespaces.entry(namespace.to_owned()).or_default().extend_from_slice(&created.names);
        if op["skipWaitToCompletion"] == true {
            self.left.push((namespace.to_owned(), created.names));
            return Ok(());
        }
        let last = self.bound.all(&self.subject.env, namespace, &created.names).await?;
        if op["collectMetrics"] != true {
            return Ok(());
        }
        let first = created.first.context("nothing was created")?;
        let took = last.saturating_sub(first).max(Duration::from_millis(1));
        let n_pods = created.names.len();
        let creating = created.last.saturating_sub(first);
        let mut spent = vec![format!(
            "{:.2} s to the last binding: {:.2} s while Pods were created, {:.2} s more",
            took.as_secs_f64(),
            creating.as_secs_f64(),
            took.saturating_sub(creating).as_secs_f64()
        )];
        if let Some((store, before)) = store.zip(before) {
            spent.extend(Spent::until_now(&store).since(&before, &store));
        }
        let per_second = n_pods as f64 / took.as_secs_f64();
        self.measured = Some(Measured { n_nodes: self.n_nodes, n_pods, per_second, spent });
        Ok(())
    }

    /// Pods of one namespace, one after the other at the rate that is asked for.
    async fn delete_pods(&mut self, op: &Value, namespace: &str) -> anyhow::Result<()> {
        let names = self.namespaces.get_mut(namespace).map(std::mem::take).unwrap_or_default();
        let per_second = op["deletePodsPerSecond"].as_u64().unwrap_or(u64::MAX).max(1);
        let pause = Duration::from_secs(1) / u32::try_from(per_second).unwrap_or(u32::MAX);
        let (subject, pods) = (self.subject.clone(), core("pods").in_namespace(namespace));
        let work = async move {
            for name in names {
                let _ = subject.ask(pods.clone().named(&name), Operation::Delete, None).await;
                subject.env.sleep(pause).await;
            }
        };
        if op["skipWaitToCompletion"] == true {
            self.aside.push(self.subject.env.spawn(Lane::Gateway(0), work));
        } else {
            work.await;
        }
        Ok(())
    }

    /// Until the workload ends: `create` makes one more object at each turn, `recreate` makes all and deletes them again.
    async fn churn(&mut self, op: &Value, namespace: &str) -> anyhow::Result<()> {
        self.namespace(namespace, None).await?;
        let mut templates = Vec::new();
        for path in op["templatePaths"].as_array().into_iter().flatten() {
            let path = self.workload.folder.join(path.as_str().unwrap_or_default());
            let template = Template::read(&path)?;
            if let Some(priority) = template.priority() {
                self.priority_class(priority).await?;
            }
            templates.push((resource_of(template.kind(), namespace), template));
        }
        let recreates = match text(op, "mode") {
            "create" => false,
            "recreate" => true,
            other => bail!("the mode {other} is not known"),
        };
        let n_each = if recreates { count(&json!({"count": op["number"]})) } else { 1 };
        let pause = Duration::from_millis(op["intervalMilliseconds"].as_u64().unwrap_or(1000));
        let subject = self.subject.clone();
        let work = async move {
            loop {
                let mut made = Vec::new();
                for (resource, template) in &templates {
                    for nth in 0..n_each {
                        let body = Some(template.pod(nth));
                        let answer = subject.ask(resource.clone(), Operation::Create, body).await;
                        let name = answer.ok().flatten();
                        made.extend(name.map(|it| resource.clone().named(&it)));
                        subject.env.sleep(pause).await;
                    }
                }
                if recreates {
                    for it in made {
                        let _ = subject.ask(it, Operation::Delete, None).await;
                        subject.env.sleep(pause).await;
                    }
                }
            }
        };
        self.aside.push(self.subject.env.spawn(Lane::Gateway(0), work));
        Ok(())
    }

    /// Waits for Pods that earlier operations left behind: until they have nodes, or until they were looked at.
    async fn barrier(&mut self, op: &Value) -> anyhow::Result<()> {
        if text(op, "stageRequirement") == "Attempted" {
            self.subject.env.sleep(SEEN_AFTER).await;
            return Ok(());
        }
        for (namespace, names) in std::mem::take(&mut self.left) {
            self.bound.all(&self.subject.env, &namespace, &names).await?;
        }
        Ok(())
    }
}
