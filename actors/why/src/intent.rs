//! Applies what others intend to the findings of all rules: a user's acceptance, and an operator's ownership.

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::Cluster;
use crate::code::{self, ACCEPT_ANNOTATION};
use crate::finding::{Finding, HealthVerdict};
use crate::fix::Fix;
use crate::object::{group_of, kubectl_name, operator_of, stub, title};

/// A pod's ReplicaSet or Job, and their Deployment or CronJob.
const OWNERS_MAX: usize = 2;

/// Returns the finding about `subject`, and the notes that the rules have left.
pub(crate) async fn apply(
    cluster: &Cluster<'_>,
    subject: &Value,
    finding: Finding,
) -> (Finding, Vec<Finding>) {
    let mut notes = Vec::new();
    for note in cluster.take_notes() {
        if note.code != finding.code {
            let lineage = read_lineage(cluster, fix_target(subject, &note)).await;
            notes.push(decide(note, subject, &lineage));
        }
    }
    let lineage = read_lineage(cluster, fix_target(subject, &finding)).await;
    notes.extend(finding.objects().chain([subject]).chain(&lineage).find_map(explain_misspelling));
    (decide(finding, subject, &lineage), notes)
}

fn explain_misspelling(object: &Value) -> Option<Finding> {
    let (name, meant) = code::find_misspelling(object)?;
    let cause = format!(
        "The annotation {ACCEPT_ANNOTATION} of {} has {name:?}, which is no code and accepts nothing.",
        title(object)
    );
    let note = code::ACCEPT_MISSPELLED.note(format!("{cause} The nearest is {}.", meant.name));
    Some(note.with_link(object, "has a misspelled annotation"))
}

fn decide(finding: Finding, subject: &Value, lineage: &[Value]) -> Finding {
    match finding.verdict == HealthVerdict::Healthy && finding.advice.is_empty() {
        true => finding,
        false => redirect_fix(accept(finding, subject, lineage), lineage),
    }
}

/// Makes the finding a note if the subject, an object of the chain or one of `lineage` accepts it.
fn accept(finding: Finding, subject: &Value, lineage: &[Value]) -> Finding {
    let involved = finding.objects().chain([subject]).chain(lineage);
    match involved.filter(|it| finding.code.is_accepted_by(it)).map(title).min() {
        Some(object) if finding.verdict != HealthVerdict::Healthy => {
            Finding { accepted: true, ..finding.into_note() }
                .with_evidence(format!("An annotation of {object} accepts this finding."))
        }
        _ => finding,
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

/// Returns the object and the workloads above it, the nearest first.
async fn read_lineage(cluster: &Cluster<'_>, object: &Value) -> Vec<Value> {
    let mut lineage = vec![object.clone()];
    for index in 0..OWNERS_MAX {
        let mut owners = json::list(&lineage[index], "metadata.ownerReferences").iter();
        let Some(it) = owners.find(|it| matches!(group_of(it), "apps" | "batch")) else { break };
        let name = json::text(it, "name");
        let owner = stub(meta::api_version(it), meta::kind(it), meta::namespace(object), name);
        let Some(owner) = cluster.resolve(&owner).await.found() else { break };
        lineage.push(owner);
    }
    lineage
}

/// An operator reverts a change to its objects, or relies on what the change would remove.
fn redirect_fix(mut finding: Finding, lineage: &[Value]) -> Finding {
    let Some(owner) = lineage.iter().find_map(operator_of) else { return finding };
    let (object, kind, name) = (&lineage[0], meta::kind(owner), json::text(owner, "name"));
    let managed = format!("The operator of {kind} {name} manages {}", title(object));
    finding.hints.retain(|it| !it.changes_object());
    if !finding.is_problem() {
        finding.cause += &format!(" {managed}.");
        return finding.with_fix("");
    }
    if finding.advice.changes_object() {
        finding = finding.with_fix("");
    }
    let resource = format!("{}.{}/{name}", kind.to_lowercase(), group_of(owner));
    let resource = kubectl_name(&stub("", "", meta::namespace(object), &resource));
    let lead = format!("{managed}, so read the operator's log, or change that {kind}:");
    finding.and_fix(Fix::run(&lead, &format!("kubectl edit {resource}")))
}
