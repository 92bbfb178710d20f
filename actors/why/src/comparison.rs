//! Compares a failing pod with the last one that worked: template, ConfigMaps and Secrets, image digests and node.
//!
//! An undo is offered only if it removes every difference. Half of it would give a state that has never worked.
//! Those differences are then the proved cause.

use kactor_json::Value;
use kactor_model::pod_resources::containers;
use kactor_model::{json, meta};

use self::baseline::{Baseline, last_start};
use crate::cluster::Cluster;
use crate::code::Confidence;
use crate::config_drift::ConfigDrift;
use crate::config_uses::{self, ConfigUse, OBJECTS_MAX};
use crate::finding::Finding;
use crate::fix::Fix;
use crate::object::{ObjectRef, join_truncated, operator_of, shell_word, title};
use crate::selection::{is_ready, restartable_workload, statuses};

mod baseline;
mod template;

/// The result for one thing that a pod is given.
enum Outcome {
    Same(String),
    Differs {
        subject: String,
        detail: String,
        undo: Option<Fix>,
    },
    /// A sentence with the reason.
    Unknown(String),
}

struct FailingPod<'a> {
    pod: &'a Value,
    /// The status of its first container that is not ready, if any.
    container: &'a Value,
    /// The objects beyond it in the finding's chain.
    causes: Vec<ObjectRef>,
}

/// Adds the comparison for the last pod of the finding's chain. Returns `None` if there is none to make.
pub(crate) async fn compare(cluster: &Cluster<'_>, finding: &Finding) -> Option<Finding> {
    let index = finding.chain.iter().rposition(|it| it.is_read && meta::kind(&it.body) == "Pod")?;
    let pod = &finding.chain[index].body;
    if !finding.is_problem() || is_ready(pod) || meta::is_terminating(pod) {
        return None;
    }
    let is_failing = |it: &&Value| {
        !json::is_true(it, "ready") && json::integer(it, "state.terminated.exitCode") != Some(0)
    };
    let failing = FailingPod {
        pod,
        container: statuses(pod).find(is_failing).unwrap_or(&Value::Null),
        causes: finding.objects().skip(index + 1).map(ObjectRef::of).collect(),
    };
    let (baseline, outcomes) = failing.find_baseline(cluster).await?;
    Some(failing.report(finding.clone(), &baseline, outcomes))
}

impl FailingPod<'_> {
    async fn find_baseline(&self, cluster: &Cluster<'_>) -> Option<(Baseline, Vec<Outcome>)> {
        let name = json::text(self.container, "name");
        if let Some(baseline) = Baseline::ready_pod(cluster, self.pod, name).await {
            let outcomes = self.compare(cluster, &baseline).await;
            return Some((baseline, outcomes));
        }
        if last_start(self.container).is_some()
            && let Some(baseline) = Baseline::earlier_self(cluster, self.pod).await
        {
            let outcomes = self.compare(cluster, &baseline).await;
            if baseline.is_steady()
                || outcomes.iter().any(|it| matches!(it, Outcome::Differs { .. }))
            {
                return Some((baseline, outcomes));
            }
        }
        let baseline = Baseline::former_pod(cluster, self.pod).await?;
        let outcomes = self.compare(cluster, &baseline).await;
        Some((baseline, outcomes))
    }

    /// The outcomes are in the order of their undo, so that the pods of a rollback get the earlier configuration.
    async fn compare(&self, cluster: &Cluster<'_>, baseline: &Baseline) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        // A container that has never started has got no configuration, and fails only if a part is missing.
        if last_start(self.container).is_some() || self.causes.iter().any(ObjectRef::is_config) {
            let earlier = config_uses::of_pod(&baseline.pod);
            let specs = containers(&self.pod["spec"]).map(|it| it.1);
            let mut shared = config_uses::by_object(self.pod, specs);
            shared.retain(|uses| earlier.iter().any(|it| it.object == uses[0].object));
            for uses in shared.iter().take(OBJECTS_MAX) {
                outcomes.extend(self.compare_config(cluster, baseline, uses).await);
            }
            if shared.len() > OBJECTS_MAX {
                let reason = format!("The pod has more than {OBJECTS_MAX} ConfigMaps and Secrets");
                outcomes.push(Outcome::Unknown(reason));
            }
        }
        outcomes.extend(template::compare(cluster, &baseline.pod, self.pod).await);
        outcomes.extend(statuses(self.pod).filter_map(|it| self.compare_digest(baseline, it)));
        outcomes
    }

    async fn compare_config(
        &self,
        cluster: &Cluster<'_>,
        baseline: &Baseline,
        uses: &[ConfigUse<'_>],
    ) -> Option<Outcome> {
        let (subject, object) = (title(&uses[0].object), cluster.resolve(&uses[0].object).await);
        let history = cluster.changes(&ObjectRef::of(&uses[0].object)).await;
        let drift = ConfigDrift::new(uses, &history, &baseline.pod, baseline.started);
        let is_absent = object.is_missing() && uses.iter().all(ConfigUse::is_optional);
        let object = object.found();
        if !drift.has_writes && !is_absent {
            // The history may be off, or begin after the working pod's start.
            let Some(object) = &object else {
                return Some(Outcome::Unknown(format!("{subject} cannot be read")));
            };
            let writes = json::list(object, "metadata.managedFields").iter();
            let last = writes.filter_map(|it| json::time(it, "time")).max();
            if let Some(time) = last.filter(|it| it.seconds() > baseline.started.seconds()) {
                let reason = format!("{subject} was written at {time}, and the history lacks that");
                return Some(Outcome::Unknown(reason));
            }
        }
        let first = drift.edits().next_back();
        if first.zip(baseline.failed).is_some_and(|(it, failed)| it.at.seconds() > failed.seconds())
        {
            return None;
        }
        let is_live = self.container["state"]["running"].is_object()
            && uses.iter().any(ConfigUse::is_updated);
        if let Some((edit, started)) = drift.edits().next().zip(last_start(self.container))
            && edit.at.seconds() > started.seconds()
            && !is_live
        {
            let reason = "and the failing container has not started since";
            return Some(Outcome::Unknown(format!("{subject} was {}, {reason}", edit.describe())));
        }
        if drift.last_edit().is_none() {
            return Some(Outcome::Same(subject));
        }
        let undo = drift.undo().filter(|_| object.as_ref().and_then(operator_of).is_none());
        Some(Outcome::Differs { subject, detail: drift.describe(), undo })
    }

    /// Finds a tag that has moved. Another name is a difference of the template.
    fn compare_digest(&self, baseline: &Baseline, status: &Value) -> Option<Outcome> {
        let name = json::text(status, "name");
        let [image, earlier_image] = [self.pod, &baseline.pod].map(|pod| {
            let spec = containers(&pod["spec"]).find(|it| it.1["name"] == name);
            spec.map(|it| json::text(it.1, "image"))
        });
        let earlier = statuses(&baseline.pod).find(|it| it["name"] == name)?;
        let [Some(old), Some(new)] = [earlier, status].map(|it| json::opt_text(it, "imageID"))
        else {
            return None;
        };
        let [old_digest, new_digest] = [old, new].map(|it| it.rsplit('@').next().unwrap_or(it));
        let (subject, image) = (format!("the image digest of {name}"), image?);
        if Some(image) != earlier_image || old.contains('@') != new.contains('@') {
            return None;
        }
        if old_digest == new_digest {
            return Some(Outcome::Same(subject));
        }
        // An image that was imported has no digest by which a node could pull it.
        let undo = restartable_workload(self.pod).filter(|_| old.contains('@')).map(|workload| {
            let pinned = format!("{}@{old_digest}", image.split('@').next().unwrap_or(image));
            let argument = shell_word(&format!("{name}={pinned}"));
            Fix::kubectl("Pin the earlier image with", "set image", &workload, &argument)
        });
        let detail = format!("the image {image} was {old_digest} and is {new_digest}");
        Some(Outcome::Differs { subject, detail, undo })
    }

    fn report(&self, mut finding: Finding, baseline: &Baseline, outcomes: Vec<Outcome>) -> Finding {
        let (mut same, mut different, mut lines) = (Vec::new(), Vec::new(), Vec::new());
        // No undo removes a cause in another object, such as a node or a server that is down.
        let mut fix = self.causes.iter().all(ObjectRef::is_config).then(Fix::default);
        for outcome in outcomes {
            match outcome {
                Outcome::Same(subject) => same.push(subject),
                Outcome::Differs { subject, detail, undo } => {
                    lines.push(format!("  Different: {detail}."));
                    different.push(subject);
                    fix = fix.zip(undo).map(|(fix, undo)| fix.and(undo));
                }
                Outcome::Unknown(reason) => {
                    lines.push(format!("  Not compared: {reason}."));
                    fix = None;
                }
            }
        }
        match [&baseline.pod, self.pod].map(|it| json::opt_text(it, "spec.nodeName")) {
            [Some(old), Some(new)] if old == new => same.push("the node".to_owned()),
            [Some(old), Some(new)] => {
                lines.push(format!("  Different: the node was {old} and is {new}."))
            }
            _ => {}
        }
        lines.extend((!same.is_empty()).then(|| format!("  The same: {}.", same.join(", "))));
        finding.evidence.push(format!("Compared with {}:", baseline.title));
        finding.evidence.extend(lines);
        if different.is_empty() {
            return finding;
        }
        finding.cause +=
            &format!(" Since it last worked, this has changed: {}.", join_truncated(different));
        // Its own advice rests on no more than before.
        let own = finding.advice.clone().allowed_by(finding.confidence);
        finding.confidence = finding.confidence.max(Confidence::Likely);
        let Some(mut fix) = fix else { return finding };
        finding.confidence = Confidence::Proved;
        // A StatefulSet does not replace an unready pod, and a crashing container may wait for minutes.
        if restartable_workload(self.pod).is_some() {
            let lead = "If the failing pod remains, replace it with";
            fix = fix.and(Fix::kubectl(lead, "delete", self.pod, ""));
        }
        let lead = if own.is_empty() { "" } else { "To keep the change instead:" };
        finding.with_fix(fix.and(lead).and(own))
    }
}
