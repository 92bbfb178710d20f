//! Applies what others intend to the findings of all rules: a user's acceptance, and an operator's ownership.

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::finding::{Finding, HealthVerdict};
use crate::object::{group_of, operator_of, shell_word, title};

/// A pod's ReplicaSet or Job, and their Deployment or CronJob.
const OWNERS_MAX: usize = 2;
const CHANGING_VERBS: [&str; 9] =
    ["annotate", "delete", "edit", "label", "patch", "rollout", "scale", "set", "undo"];

/// Returns the finding about `subject`, and the notes that the rules have left.
pub(crate) async fn apply(
    cluster: &Cluster<'_>,
    subject: &Value,
    finding: Finding,
) -> (Finding, Vec<Finding>) {
    let mut notes = Vec::new();
    for note in cluster.take_notes() {
        if note.code != finding.code {
            notes.push(apply_to(cluster, subject, note).await);
        }
    }
    (apply_to(cluster, subject, finding).await, notes)
}

async fn apply_to(cluster: &Cluster<'_>, subject: &Value, mut finding: Finding) -> Finding {
    if finding.verdict == HealthVerdict::Healthy && finding.fix.is_none() {
        return finding;
    }
    let target = fix_target(subject, &finding).clone();
    let owners = built_in_owners(cluster, &target).await;
    let involved = finding.chain.iter().map(|it| &it.body).chain([subject]).chain(&owners);
    let accepting = involved.filter(|it| finding.code.is_accepted_by(it)).map(title).min();
    if let Some(object) = accepting.filter(|_| finding.verdict != HealthVerdict::Healthy) {
        finding = Finding { accepted: true, ..finding.into_note() }
            .with_evidence(format!("An annotation of {object} accepts this finding."));
    }
    match [&target].into_iter().chain(&owners).find_map(operator_of) {
        Some(operator) => redirect_fix(finding, &target, operator),
        None => finding,
    }
}

/// The object that a fix would change: the root of the chain. A ready pod or a policy there is only evidence against
/// the Service before it.
fn fix_target<'a>(subject: &'a Value, finding: &'a Finding) -> &'a Value {
    match &finding.chain[..] {
        [.., service, _]
            if meta::kind(&service.body) == "Service" && operator_of(&service.body).is_some() =>
        {
            &service.body
        }
        [.., root] => &root.body,
        [] => subject,
    }
}

/// The workloads above an object, the nearest first.
async fn built_in_owners(cluster: &Cluster<'_>, object: &Value) -> Vec<Value> {
    let mut owners: Vec<Value> = Vec::new();
    while owners.len() < OWNERS_MAX {
        let references = json::list(owners.last().unwrap_or(object), "metadata.ownerReferences");
        let Some(owner) = references.iter().find(|it| matches!(group_of(it), "apps" | "batch"))
        else {
            break;
        };
        let plural = format!("{}s", meta::kind(owner).to_lowercase());
        let resource = ApiResourceType::new(meta::api_version(owner), &plural);
        let parent =
            cluster.get(resource, meta::namespace(object), json::text(owner, "name")).await;
        let Some(parent) = parent.found() else { break };
        owners.push(parent);
    }
    owners
}

/// An operator reverts a change to its objects, or relies on what the change would remove.
fn redirect_fix(mut finding: Finding, object: &Value, owner: &Value) -> Finding {
    let (kind, name) = (meta::kind(owner), json::text(owner, "name"));
    let managed = format!("The operator of {kind} {name} manages {}", title(object));
    finding.evidence.retain(|it| !has_changing_command(it));
    let advice = finding.fix.take().filter(|it| !has_changing_command(it));
    if !finding.is_problem() {
        finding.cause += &format!(" {managed}.");
        return finding;
    }
    let resource = shell_word(&format!("{}.{}/{name}", kind.to_lowercase(), group_of(owner)));
    let namespace = match meta::namespace(object) {
        "" => String::new(),
        namespace => format!(" -n {}", shell_word(namespace)),
    };
    let redirect = format!(
        "{managed}, so make any change to it with `kubectl edit {resource}{namespace}`, or read the operator's log."
    );
    finding.with_fix(advice.map_or(redirect.clone(), |it| format!("{it} {redirect}")))
}

/// Backticks enclose only our own commands; see `foreign_text`.
fn has_changing_command(text: &str) -> bool {
    let mut commands = text.split('`').skip(1).step_by(2);
    commands.any(|it| it.split(' ').nth(1).is_some_and(|verb| CHANGING_VERBS.contains(&verb)))
}
