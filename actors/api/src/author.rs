//! Carries the author of a write to every replica, so that `kactor history` can show who changed an object.
//!
//! A Raft log entry has no field for a user. So the author is encoded in an extra guard (a precondition of the
//! transaction), called the author tag. It requires the absence of a key under `/kactor.internal/authors/` that is
//! never written. The guard always holds, every released version applies it, and it leaves nothing in the state. The
//! key's last part is `USER|CLIENT|IMPERSONATOR`. It is persisted in the Raft log, so its format must not change.

use std::sync::LazyLock;

use kactor_protocol::store::{Guard, Key, Propose, WRITES_PER_TRANSACTION_MAX};

use crate::request::{Caller, Request};

const PREFIX: &str = "/kactor.internal/authors/";
/// Three escaped fields of this length fit into a key.
const FIELD_BYTES_MAX: usize = 300;

/// Status writes are frequent and have no history, so they share one tag without an author.
static STATUS_TAG: LazyLock<Key> =
    LazyLock::new(|| Key::parse(&format!("{PREFIX}status/|")).expect("the key is valid"));

/// Who made a write. A field is empty if it is unknown or does not apply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Author {
    pub user: String,
    /// The field manager, such as `kubectl-edit`.
    pub client: String,
    pub impersonator: String,
}

impl Author {
    /// Decodes the result of [`AuthorTag::encoded`].
    pub fn decode(encoded: &str) -> Self {
        let unescape = |it: &str| it.replace("%2F", "/").replace("%7C", "|").replace("%25", "%");
        let mut fields = encoded.split('|').map(unescape);
        let mut next = || fields.next().unwrap_or_default();
        Self { user: next(), client: next(), impersonator: next() }
    }
}

/// The encoded author of a proposal.
#[derive(Debug, Clone)]
pub struct AuthorTag(Key);

impl AuthorTag {
    /// Returns `None` if the proposal came from a host that does not record authors.
    pub fn of(proposal: &Propose) -> Option<Self> {
        let key = proposal.guards.last()?.key();
        key.as_str().starts_with(PREFIX).then(|| Self(key.clone()))
    }

    pub fn is_status_write(&self) -> bool {
        self.0 == *STATUS_TAG
    }

    pub fn encoded(&self) -> &str {
        self.0.name()
    }
}

/// Appends the guard that names the request's author, if the transaction has room for it.
pub(crate) fn add_tag(request: &Request, guards: &mut Vec<Guard>) {
    let resource = &request.resource;
    let has_no_history = matches!(
        (resource.group.as_str(), resource.resource.as_str()),
        ("" | "events.k8s.io", "events") | ("coordination.k8s.io", "leases")
    );
    if has_no_history || guards.len() >= WRITES_PER_TRANSACTION_MAX {
        return;
    }
    let key = match resource.subresource.as_deref() {
        Some("status") => Some(STATUS_TAG.clone()),
        _ => tag_key(&request.caller),
    };
    guards.extend(key.map(|key| Guard::Absent { key }));
}

fn tag_key(caller: &Caller) -> Option<Key> {
    let impersonator = caller.impersonator.as_ref().map_or("", |it| it.name.as_str());
    let mut text = String::with_capacity(160);
    text.push_str(PREFIX);
    let client = caller.field_manager_name();
    for (separator, field) in [('/', &*caller.user.name), ('|', &*client), ('|', impersonator)] {
        text.push(separator);
        let end = text.len() + FIELD_BYTES_MAX;
        for it in field.chars() {
            match it {
                _ if text.len() >= end => break,
                '%' => text.push_str("%25"),
                '/' => text.push_str("%2F"),
                '|' => text.push_str("%7C"),
                _ if it.is_control() => text.push(char::REPLACEMENT_CHARACTER),
                _ => text.push(it),
            }
        }
    }
    Key::parse(&text).ok()
}
