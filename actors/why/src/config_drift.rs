//! How a ConfigMap or Secret differs from what a container got at its start. Only the names of keys are known here.

use kactor_json::Value;
use kactor_model::meta;
use kactor_protocol::Timestamp;

use crate::config_uses::ConfigUse;
use crate::evidence::{CHANGES_MAX, Change, ChangeKind};
use crate::fix::Fix;
use crate::object::{ObjectRef, title};

/// The history lists no more fields of one change.
const FIELDS_MAX: usize = 32;

pub(crate) struct ConfigDrift<'a> {
    /// The uses of one object. There is at least one.
    uses: &'a [ConfigUse<'a>],
    /// All changes since the start, the newest first.
    changes: &'a [Change],
    /// Whether the history has any write since the start, even of a label.
    pub has_writes: bool,
}

impl<'a> ConfigDrift<'a> {
    pub fn new(
        uses: &'a [ConfigUse<'a>],
        history: &'a [Change],
        pod: &Value,
        started: Timestamp,
    ) -> Self {
        // The start is known only to the second. Within that second, the order of the writes decides, if it is known.
        let start = (started.seconds(), meta::resource_version(pod).map_or(u64::MAX, |it| it.0));
        let n_later =
            history.iter().take_while(|it| (it.at.seconds(), it.revision) > start).count();
        let changes = match &history[..n_later] {
            // The container has waited for the object.
            [rest @ .., first]
                if first.kind == ChangeKind::Created
                    && !uses.iter().all(ConfigUse::is_optional) =>
            {
                rest
            }
            changes => changes,
        };
        Self { uses, changes, has_writes: n_later > 0 }
    }

    fn is_read(&self, fields: &[String]) -> bool {
        fields.len() >= FIELDS_MAX
            || fields.iter().any(|field| self.uses.iter().any(|it| it.reads(field)))
    }

    /// The changes to what the container reads, the newest first. An older host does not list the fields.
    pub fn edits(&self) -> impl DoubleEndedIterator<Item = &'a Change> {
        self.changes.iter().filter(|it| {
            it.kind != ChangeKind::Updated || it.fields.is_empty() || self.is_read(&it.fields)
        })
    }

    fn net_fields(&self) -> Option<&'a [String]> {
        self.changes.last().filter(|_| self.changes.len() < CHANGES_MAX)?.net_fields.as_deref()
    }

    /// The newest edit, unless the edits cancel out.
    pub fn last_edit(&self) -> Option<&'a Change> {
        self.edits().next().filter(|_| self.net_fields().is_none_or(|it| self.is_read(it)))
    }

    /// The edits that made the difference: for each key that differs, the first. The newest comes first.
    fn causes(&self) -> Vec<&'a Change> {
        let (mut causes, mut covered) = (Vec::new(), Vec::new());
        for edit in self.edits().rev() {
            let differs = |it: &&String| self.net_fields().is_none_or(|net| net.contains(it));
            let new = edit.fields.iter().filter(differs).filter(|it| !covered.contains(*it));
            let new: Vec<String> = new.cloned().collect();
            // `data` as a whole was added or removed, or the edit does not list all its fields.
            let is_whole = edit.fields.is_empty()
                || edit.fields.len() >= FIELDS_MAX
                || edit.fields.iter().any(|it| it == "data" || it == "binaryData");
            if is_whole || self.is_read(&new) {
                causes.insert(0, edit);
            }
            covered.extend(new);
            // The undo of a deletion also reverts all that followed it.
            if edit.kind != ChangeKind::Updated {
                break;
            }
        }
        causes
    }

    /// Such as `ConfigMap site was changed by jane at 2026-01-01T00:00:00Z (data.port)`.
    pub fn describe(&self) -> String {
        let edits = Vec::from_iter(self.causes().iter().rev().map(|it| it.describe()));
        let is_replaced = self.causes().first().is_some_and(|it| it.kind == ChangeKind::Deleted)
            && self.net_fields().is_some();
        let end = if is_replaced { ", and created again with other values" } else { "" };
        format!("{} was {}{end}", title(&self.uses[0].object), edits.join(", and "))
    }

    /// The commands that bring back what the container got. `None` if the history cannot do that.
    pub fn undo(&self) -> Option<Fix> {
        let object = &self.uses[0].object;
        let (mut fix, mut lead) =
            (None::<Fix>, format!("Undo the change of {} with", title(object)));
        for change in self.causes() {
            let step = change.undo(&lead, &ObjectRef::of(object))?;
            (fix, lead) = (Some(fix.unwrap_or_default().and(step)), "Then run".to_owned());
        }
        fix.filter(|_| self.changes.len() < CHANGES_MAX)
    }
}
