//! Counts what a history contains. One in which nearly every request failed violates nothing, and shows nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{
    ApiAnswer, ApiCall, ApiOperation, ClientHistory, GrantId, ReadVersion, WriteVerb,
};
use super::revocation;
use super::violation::Violations;

/// How often a run must have seen each outcome.
const OUTCOME_MINIMUMS: &[(&str, usize)] = &[
    ("create", 30),
    ("delete", 30),
    ("patch", 50),
    ("replace", 10),
    ("status", 10),
    ("scale", 10),
    ("unchanged write", 30),
    ("dry run", 10),
    ("not found", 30),
    ("already exists", 10),
    ("conflict", 5),
    ("get", 30),
    ("list", 10),
    ("paged list", 5),
    ("read at a revision", 10),
    ("read at 0", 50),
    ("watch event", 300),
    ("revoked right", 2),
    ("revoked token", 2),
    ("success on host-1", 100),
    ("success on host-2", 100),
    ("success on host-3", 100),
];

pub fn count_outcomes(history: &ClientHistory) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let mut add = |name: &str, n: usize| *counts.entry(name.to_owned()).or_default() += n;
    for collection in &history.collections {
        let mut written_revisions = BTreeSet::new();
        for call in &collection.calls {
            add(outcome_name(call), 1);
            if call.answer.is_success() {
                add(&format!("success on {}", call.host), 1);
            }
            if let (Some(_), ApiAnswer::Object(it)) = (call.operation.real_write(), &call.answer) {
                add("unchanged write", usize::from(!written_revisions.insert(it.revision)));
            }
        }
        add("watch event", collection.watches.iter().map(|it| it.changes().count()).sum());
    }
    for refusal in revocation::check(&history.access, &mut Violations::default()) {
        match refusal.grant {
            GrantId::Right(_) => add("revoked right", 1),
            GrantId::Token(_) => add("revoked token", 1),
        }
    }
    counts
}

/// Names the outcomes that are too rare.
pub fn shortfalls(history: &ClientHistory) -> Vec<String> {
    let counts = count_outcomes(history);
    let shortfall = |(name, minimum): &(&str, usize)| {
        let count = counts.get(*name).copied().unwrap_or(0);
        (count < *minimum).then(|| format!("{name}: {count} of {minimum}"))
    };
    OUTCOME_MINIMUMS.iter().filter_map(shortfall).collect()
}

fn outcome_name(call: &ApiCall) -> &'static str {
    match (&call.answer, call.operation) {
        (ApiAnswer::NotFound, _) => "not found",
        (ApiAnswer::AlreadyExists, _) => "already exists",
        (ApiAnswer::Conflict, _) => "conflict",
        (ApiAnswer::Rejected(_), _) => "rejected",
        (ApiAnswer::NotSent, _) => "not sent",
        (ApiAnswer::Unknown(_), _) => "unknown outcome",
        (_, ApiOperation::Write { is_dry_run: true, .. }) => "dry run",
        (_, ApiOperation::Write { write, .. }) => match write {
            WriteVerb::Create(_) => "create",
            WriteVerb::Patch(_) => "patch",
            WriteVerb::PatchScale(_) => "scale",
            WriteVerb::PatchStatus(_) => "status",
            WriteVerb::Replace { .. } => "replace",
            WriteVerb::Delete { .. } => "delete",
        },
        (_, ApiOperation::Get { version: ReadVersion::Latest, .. }) => "get",
        (_, ApiOperation::List { is_paged: true, .. }) => "paged list",
        (_, ApiOperation::List { version: ReadVersion::Latest, .. }) => "list",
        (_, operation) if operation.version() == ReadVersion::Any => "read at 0",
        _ => "read at a revision",
    }
}
