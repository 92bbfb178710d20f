//! Queries of the object change history: the changes of one object, an object as it was at a given time, and everything
//! that changed since a given time.

use std::collections::BTreeMap;

use kactor_api::request::USER_API_SERVER;
use kactor_api::{Author, Caller, Status, StatusReason};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, Timestamp};

use crate::frame::{ChangeKind, ChangeRecord};
use crate::history::History;
use crate::render::{changed_fields, displayed, unified_diff};
use crate::response::{
    ChangedObject, Coverage, DiffResponse, Gap, HistoryEntry, HistoryOperation, HistoryResponse,
    ObjectResponse,
};
use crate::segments::{MatchLimit, SearchResult, SegmentEntry};
use crate::target::{authorize, display_name};

/// Maximum number of changes that one search holds in memory.
pub(crate) const MATCHES_MAX: usize = 50_000;
/// Maximum total size of the object versions that are diffed for one response. Further diffs are omitted.
const COMPARED_BYTES_MAX: usize = 8 << 20;
const OBJECTS_MAX: usize = 5000;
const USERS_PER_OBJECT_MAX: usize = 8;
const GAPS_MAX: usize = 16;

pub(crate) struct ListOptions {
    pub limit: usize,
    /// Only the server can tell whether a Secret has its earlier values again.
    pub has_net_fields: bool,
}

/// Returns the history's start time, and its newest gaps between `from` and `to`.
pub(crate) fn coverage(found: &SearchResult, from: Timestamp, to: Option<Timestamp>) -> Coverage {
    let overlaps = |it: &&(Timestamp, Timestamp)| it.1 >= from && to.is_none_or(|to| it.0 < to);
    let gaps = found.gaps.iter().rev().filter(overlaps).take(GAPS_MAX);
    let gaps = gaps.map(|it| Gap { from: it.0.rfc3339(), to: it.1.rfc3339() }).collect();
    Coverage { start: found.start.rfc3339(), gaps }
}

fn user_of(author: &Author) -> String {
    if author.user.is_empty() { "unknown".to_owned() } else { author.user.clone() }
}

/// Whether the control plane or a node made the change, in reaction to something else.
pub(crate) fn is_by_system(author: &Author) -> bool {
    match author.user.strip_prefix("system:serviceaccount:kube-system:") {
        Some(name) => name == author.client || name.ends_with("-controller"),
        // `--manifests` applies what a user wrote.
        None if author.user == "system:kactor-manifests" => false,
        None => ["system:node:", "system:kube-", "system:kactor-", USER_API_SERVER]
            .iter()
            .any(|it| author.user.starts_with(it)),
    }
}

/// Describes a change, without its diff.
pub(crate) fn describe(change: &ChangeRecord) -> HistoryEntry {
    let author = Author::decode(&change.author);
    HistoryEntry {
        time: change.time.rfc3339_micro(),
        revision: change.revision.0,
        user: user_of(&author),
        is_by_system: is_by_system(&author),
        client: author.client,
        impersonator: author.impersonator,
        operation: match change.kind {
            ChangeKind::Create => HistoryOperation::Create,
            ChangeKind::Update => HistoryOperation::Update,
            ChangeKind::MarkDeleted | ChangeKind::Delete => HistoryOperation::Delete,
        },
        pending: change.kind == ChangeKind::MarkDeleted,
        diff: String::new(),
        fields: Vec::new(),
        net_fields: None,
    }
}

impl History {
    pub(crate) async fn list(
        &self,
        key: &Key,
        visible_from: Revision,
        ListOptions { limit, has_net_fields }: ListOptions,
    ) -> HistoryResponse {
        let matches = |it: &ChangeRecord| it.key == *key && it.revision >= visible_from;
        let found = self.reader().search(MatchLimit::Newest(limit), &matches).await;
        let mut budget = COMPARED_BYTES_MAX;
        let mut entries = Vec::new();
        let newest = found.entries.back().filter(|_| has_net_fields);
        let newest = newest.and_then(|it| self.load(it, it.change.after).ok()?);
        for it in found.entries.iter().rev() {
            let net_fields = newest.as_ref().filter(|_| budget > 0).and_then(|newest| {
                Some(changed_fields(&self.load(it, it.change.before).ok()??, newest))
            });
            let (diff, fields) = self.diff_between(it, it, &mut budget);
            entries.push(HistoryEntry { diff, fields, net_fields, ..describe(&it.change) });
            tokio::task::yield_now().await;
        }
        HistoryResponse {
            object: display_name(key),
            entries,
            truncated: found.is_truncated,
            coverage: coverage(&found, Timestamp::EPOCH, None),
        }
    }

    /// Compares the version before `first` with the version after `last`. Returns the diff and the changed fields. A
    /// failure becomes a comment in the diff.
    fn diff_between(
        &self,
        first: &SegmentEntry,
        last: &SegmentEntry,
        budget: &mut usize,
    ) -> (String, Vec<String>) {
        if *budget == 0 {
            let comment = "\\ This diff is omitted, because the response is too large\n";
            return (comment.to_owned(), Vec::new());
        }
        let (before, after) = (first.change.before, last.change.after);
        let n_bytes: usize = [before, after].iter().flatten().map(|it| it.len as usize).sum();
        *budget = budget.saturating_sub(n_bytes);
        match (self.load(first, before), self.load(last, after)) {
            (Ok(before), Ok(after)) => {
                let (before, after) = (before.as_ref(), after.as_ref());
                let fields = before.zip(after).map(|(before, after)| changed_fields(before, after));
                (unified_diff(before, after), fields.unwrap_or_default())
            }
            (Err(status), _) | (_, Err(status)) => (format!("\\ {}\n", status.message), Vec::new()),
        }
    }

    pub(crate) async fn object_at(
        &self,
        key: &Key,
        visible_from: Revision,
        time: Timestamp,
    ) -> Result<ObjectResponse, Status> {
        // Read the current object before searching, so that the search finds any change made between the two steps.
        let current = self.api.store().get(key);
        let matches =
            |it: &ChangeRecord| it.key == *key && it.time > time && it.revision >= visible_from;
        let found = self.reader().search(MatchLimit::Oldest(1), &matches).await;
        if time < found.start {
            return Err(Status::gone(format!(
                "the history begins at {}, so it does not cover {time}; use a later time",
                found.start
            )));
        }
        let next = found.entries.front();
        let object = match next {
            Some(next) => self.load(next, next.change.before)?,
            None => current.and_then(|it| self.decode(&it)),
        };
        let coverage = coverage(&found, time, next.map(|it| it.change.time));
        let Some(object) = object else {
            let caveat = if coverage.gaps.is_empty() { "" } else { ", but the history has gaps" };
            let name = display_name(key);
            let message =
                format!("{name} did not exist at {time}{caveat}; see `kactor history {name}`");
            return Err(Status::new(StatusReason::NotFound, message));
        };
        Ok(ObjectResponse { object: displayed(&object, None), coverage })
    }

    /// Leaves out the objects that the caller may not read.
    pub(crate) async fn diff_since(
        &self,
        caller: &Caller,
        since: Timestamp,
        namespace: Option<&str>,
        deadline: Deadline,
    ) -> DiffResponse {
        let matches = |it: &ChangeRecord| {
            it.time >= since && namespace.is_none_or(|namespace| it.key.namespace() == namespace)
        };
        let found = self.reader().search(MatchLimit::Newest(MATCHES_MAX), &matches).await;
        let mut by_key: BTreeMap<&Key, Vec<&SegmentEntry>> = BTreeMap::new();
        for entry in &found.entries {
            by_key.entry(&entry.change.key).or_default().push(entry);
        }
        let mut histories: Vec<Vec<&SegmentEntry>> = by_key.into_values().collect();
        histories.sort_by_key(|it| it.last().map(|it| it.change.revision));
        let (mut objects, mut budget, mut truncated) = (Vec::new(), COMPARED_BYTES_MAX, false);
        for mut entries in histories.into_iter().rev() {
            if objects.len() == OBJECTS_MAX || deadline.is_past(self.api.env().monotonic()) {
                truncated = true;
                break;
            }
            let key = entries[0].change.key.clone();
            if let Ok(visible_from) = authorize(&self.api, caller, &key, deadline).await {
                entries.retain(|it| it.change.revision >= visible_from);
                objects.extend(self.summarize_changes(&entries, &mut budget));
            }
            // Yield, because the node's mount operations also run on this thread.
            tokio::task::yield_now().await;
        }
        objects.reverse();
        DiffResponse {
            since: since.rfc3339(),
            objects,
            truncated: truncated || found.is_truncated,
            coverage: coverage(&found, since, None),
        }
    }

    fn summarize_changes(
        &self,
        entries: &[&SegmentEntry],
        budget: &mut usize,
    ) -> Option<ChangedObject> {
        let (first, last) = (entries.first()?, entries.last()?);
        let (diff, _) = self.diff_between(first, last, budget);
        let mut users = Vec::new();
        for user in entries.iter().map(|it| user_of(&Author::decode(&it.change.author))) {
            if users.len() < USERS_PER_OBJECT_MAX && !users.contains(&user) {
                users.push(user);
            }
        }
        Some(ChangedObject {
            object: display_name(&first.change.key),
            operation: match (first.change.before, last.change.after) {
                _ if diff.is_empty() => HistoryOperation::None,
                (None, _) => HistoryOperation::Create,
                (_, None) => HistoryOperation::Delete,
                _ => HistoryOperation::Update,
            },
            time: last.change.time.rfc3339_micro(),
            short_lived: first.change.before.is_none() && last.change.after.is_none(),
            changes: entries.len(),
            users,
            diff,
        })
    }
}
