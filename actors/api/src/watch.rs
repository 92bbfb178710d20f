//! Watches of API objects.
//!
//! A watch is pull-based. `next` waits for a store change, matches the old and the new object against the selector, and
//! returns ADDED, MODIFIED or DELETED. A DELETED event has the last state that the watcher saw, with the deletion's
//! revision. Without a selector, no body is parsed. A watch never skips a change that matches its selector.
//!
//! A bookmark has the revision up to which this watcher has received everything. A watcher that is too slow is closed,
//! and the client resumes. 410 Gone is sent as an ERROR event. When a custom resource is no longer served, its watches
//! end after the last change. A watch of Tables also ends when the CRD's columns change.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use kactor_json::json;
use kactor_model::well_known::INITIAL_EVENTS_END_ANNOTATION;
use kactor_objects::registry::{Kind, Verb};
use kactor_objects::status::Status;
use kactor_objects::table::ColumnDefinitions;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_store::{Change, StoredObject, Watch, WatchClosed, WatchItem};
use tracing::Instrument;

use crate::api::Api;
use crate::audit::{AuditResponse, AuditStage, WatchAudit};
use crate::authorize::attributes::Attributes;
use crate::conversion::conversion_webhook;
use crate::dispatch::request_span;
use crate::invalid_field::invalid_options;
use crate::representation::{
    effective_format, is_encrypted, is_served_as_stored, single_row_table, to_json_bytes,
};
use crate::request::{
    Bookmarks, IncludeObject, InitialEvents, ResponseFormat, VersionMatch, WatchRequest,
};
use crate::resource_version::RequestedVersion;
use crate::selection::Selection;
use crate::unset_fields;

mod watched_kind;

pub use crate::watch_event::{EventType, WatchEvent};
use watched_kind::WatchedKind;

/// The interval between bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// A watch without `timeoutSeconds` lasts a random time between this value and twice this value.
const TIMEOUT_MIN: Duration = Duration::from_secs(30 * 60);
/// Number of initial objects read from the store at a time.
const INITIAL_PAGE_LEN: usize = 200;
/// Size limit of a page that a conversion webhook converts. Converted objects are copies, so unlike stored objects they
/// use additional memory.
const CONVERTED_PAGE_BYTES: usize = 256 << 10;

/// A running watch. Dropping it stops the watch.
pub struct ObjectWatch {
    api: Api,
    watched_kind: WatchedKind,
    selection: Selection,
    format: ResponseFormat,
    bookmarks: Bookmarks,
    changes: Watch,
    initial: Option<InitialState>,
    /// The rest of the current initial page. Objects are encoded on demand, so a slow watcher holds no copies.
    unsent: VecDeque<StoredObject>,
    /// A change that is waiting for webhook conversion.
    unconverted: Option<Arc<Change>>,
    ready_events: VecDeque<Arc<WatchEvent>>,
    /// The revision up to which all changes have been processed.
    processed_revision: Revision,
    expires_at: Duration,
    next_bookmark_at: Duration,
    columns: ColumnDefinitions,
    is_finished: bool,
    /// The context for the final audit record.
    audit: Option<Box<WatchAudit>>,
}

impl Drop for ObjectWatch {
    fn drop(&mut self) {
        if let Some(audit) = self.audit.take() {
            self.api.auditor().record_watch(
                &audit,
                AuditStage::ResponseComplete,
                AuditResponse::Code(200),
            );
        }
    }
}

/// The reason why a waiting watch woke up.
enum WatchWakeup {
    Objects(Result<WatchItem, WatchClosed>),
    Crds(Result<WatchItem, WatchClosed>),
    Timer,
}

/// The progress of sending the initial state.
#[derive(Clone)]
struct InitialState {
    revision: Revision,
    after: Option<Key>,
    /// Whether the last page has been loaded into `unsent`.
    is_fully_loaded: bool,
    /// Whether a bookmark marks the end of the initial state.
    sends_bookmark: bool,
}

impl Api {
    /// Starts a watch. Errors at the start are returned here; later errors are sent as events.
    pub fn watch(&self, request: WatchRequest) -> BoxFuture<'_, Result<ObjectWatch, Status>> {
        Box::pin(self.authorize_and_watch(request))
    }

    async fn authorize_and_watch(&self, mut request: WatchRequest) -> Result<ObjectWatch, Status> {
        let started_at = self.env().wall();
        self.auditor().record_received(started_at, &mut request.caller, "watch", &request.resource);
        let attributes = Attributes::new(&request.caller.user, "watch", &request.resource)
            .with_namespace_scope()
            .with_selected_name(request.field_selector.as_deref())
            .with_label_selector(request.label_selector.as_deref());
        let span = request_span(&request.caller, "watch", &request.resource);
        let decision = self
            .authorize_with_webhooks(&attributes, request.deadline)
            .instrument(span.clone())
            .await;
        let mut outcome = match decision.to_result(&attributes) {
            Ok(()) => self.start_watch(&request).instrument(span).await,
            Err(status) => Err(status),
        };
        if let Err(status) = &outcome {
            self.record_rejected_watch(&request, status);
        }
        if self.config().audit.is_enabled() {
            let WatchRequest { caller, resource, .. } = request;
            let audit = WatchAudit { started_at, caller, resource, decision };
            match &mut outcome {
                Ok(watch) => {
                    self.auditor().record_watch(
                        &audit,
                        AuditStage::ResponseStarted,
                        AuditResponse::Code(200),
                    );
                    watch.audit = Some(Box::new(audit));
                }
                Err(it) => self.auditor().record_watch(
                    &audit,
                    AuditStage::ResponseComplete,
                    AuditResponse::Error(it),
                ),
            }
        }
        outcome
    }

    async fn start_watch(&self, request: &WatchRequest) -> Result<ObjectWatch, Status> {
        let watched_kind = WatchedKind::resolve(self, &request.resource, request.deadline).await?;
        let kind = &*watched_kind.kind;
        if request.resource.subresource.is_some() || !kind.allows(Verb::Watch) {
            return Err(Status::method_not_allowed(kind, "watch"));
        }
        // Reject a watch of a named, namespaced object without a namespace. It was authorized for that name only, but
        // the name would not restrict what it returns.
        let has_namespace = request.resource.namespace.as_deref().is_some_and(|it| !it.is_empty());
        if request.resource.name.is_some() && kind.is_namespaced() && !has_namespace {
            return Err(Status::path_not_found());
        }
        let (labels, fields) =
            (request.label_selector.as_deref(), request.field_selector.as_deref());
        let selection = Selection::new(kind, &request.resource, labels, fields)?;
        check_options(request)?;
        let version = RequestedVersion::parse(request.resource_version.as_deref())?;
        self.wait_for_version(version, request.deadline).await?;
        let local_revision = self.store().revision();
        let (start_revision, initial) = match (request.initial_events, version) {
            (InitialEvents::Send, _) => (local_revision, true),
            (InitialEvents::Unset, RequestedVersion::Latest | RequestedVersion::Any) => {
                (local_revision, true)
            }
            (InitialEvents::Skip, RequestedVersion::Latest | RequestedVersion::Any) => {
                (local_revision, false)
            }
            (_, RequestedVersion::At(revision)) => (revision, false),
        };
        let changes = selection.watch(self.store(), start_revision);
        let Ok(changes) = changes else {
            return self.expired_watch(request, watched_kind, selection, start_revision);
        };
        let initial = initial.then_some(InitialState {
            revision: start_revision,
            after: None,
            is_fully_loaded: false,
            sends_bookmark: request.initial_events == InitialEvents::Send
                && request.bookmarks == Bookmarks::Allow,
        });
        Ok(self.object_watch(request, watched_kind, selection, changes, (start_revision, initial)))
    }

    /// Returns a watch whose only event is the error for a compacted revision.
    fn expired_watch(
        &self,
        request: &WatchRequest,
        watched_kind: WatchedKind,
        selection: Selection,
        start_revision: Revision,
    ) -> Result<ObjectWatch, Status> {
        let status = Status::resource_version_too_old(start_revision.0, self.store().compacted().0);
        let changes = self
            .store()
            .watch(&selection.prefix, self.store().revision())
            .map_err(|_| status.clone())?;
        let mut watch =
            self.object_watch(request, watched_kind, selection, changes, (start_revision, None));
        watch.fail(&status);
        Ok(watch)
    }

    fn object_watch(
        &self,
        request: &WatchRequest,
        watched_kind: WatchedKind,
        selection: Selection,
        changes: Watch,
        (start_revision, initial): (Revision, Option<InitialState>),
    ) -> ObjectWatch {
        let now = self.env().monotonic();
        let lifetime = match request.timeout_seconds {
            Some(seconds) if seconds > 0 => Duration::from_secs(seconds.min(24 * 3600)),
            _ => {
                TIMEOUT_MIN
                    + Duration::from_millis(
                        self.env().random_u64() % TIMEOUT_MIN.as_millis() as u64,
                    )
            }
        };
        ObjectWatch {
            api: self.clone(),
            format: effective_format(&watched_kind.kind, request.format),
            watched_kind,
            selection,
            bookmarks: request.bookmarks,
            changes,
            initial,
            unsent: VecDeque::new(),
            unconverted: None,
            ready_events: VecDeque::new(),
            processed_revision: start_revision,
            expires_at: now + lifetime,
            next_bookmark_at: now + BOOKMARK_INTERVAL.min(lifetime / 2),
            columns: ColumnDefinitions::Included,
            is_finished: false,
            audit: None,
        }
    }
}

impl ObjectWatch {
    /// Returns the next event, or `None` when the watch has ended. Cancel-safe.
    pub async fn next(&mut self) -> Option<WatchEvent> {
        self.next_shared().await.map(Arc::unwrap_or_clone)
    }

    /// Returns the next change's event, if it has already arrived and needs no conversion.
    pub fn try_next(&mut self) -> Option<Arc<WatchEvent>> {
        while self.ready_events.is_empty()
            && !self.is_finished
            && self.initial.is_none()
            && self.unconverted.is_none()
        {
            let item = self.changes.next().now_or_never()?;
            self.handle_item(item);
        }
        self.ready_events.pop_front()
    }

    /// Like `next`, but does not clone an event that other watchers share.
    pub async fn next_shared(&mut self) -> Option<Arc<WatchEvent>> {
        loop {
            if let Some(event) = self.try_next() {
                return Some(event);
            }
            if self.is_finished {
                return None;
            }
            if let Some(stored) = self.unsent.pop_front() {
                if self.selects(&stored) {
                    let event = self.encode(EventType::Added, &stored, stored.modified);
                    self.push(event.map(Arc::new));
                } else if self.unsent.is_empty()
                    && self.initial.as_ref().is_some_and(|it| !it.is_fully_loaded)
                {
                    // Yield, so that a selector that rarely matches does not block the thread for an entire collection.
                    tokio::task::yield_now().await;
                }
                continue;
            }
            if self.initial.is_some() {
                Box::pin(self.load_initial_page()).await;
                continue;
            }
            if let Some(change) = self.unconverted.clone() {
                Box::pin(self.convert_and_handle_change(&change)).await;
                continue;
            }
            if self.watched_kind.is_removed {
                self.is_finished = true;
                continue;
            }
            let timer =
                self.api.env().clock.sleep_until(self.expires_at.min(self.next_bookmark_at));
            let wakeup = {
                let changes = pin!(self.changes.next());
                let crds = pin!(self.watched_kind.changed());
                match select(changes, select(crds, timer)).await {
                    Either::Left((item, _)) => WatchWakeup::Objects(item),
                    Either::Right((Either::Left((item, _)), _)) => WatchWakeup::Crds(item),
                    Either::Right((Either::Right(_), _)) => WatchWakeup::Timer,
                }
            };
            match wakeup {
                WatchWakeup::Objects(item) => self.handle_item(item),
                WatchWakeup::Crds(item) => self.handle_crd_item(&item),
                WatchWakeup::Timer => self.handle_timer(),
            }
        }
    }

    fn handle_item(&mut self, item: Result<WatchItem, WatchClosed>) {
        match item {
            Ok(WatchItem::Change(change))
                if conversion_webhook(&self.watched_kind.kind).is_some()
                    && self.selection.matches_key(&change.key) =>
            {
                self.unconverted = Some(change);
            }
            Ok(WatchItem::Change(change)) => self.handle_change(&change),
            Ok(WatchItem::Progress(revision)) => {
                self.processed_revision = self.processed_revision.max(revision)
            }
            Err(closed) => self.close(closed),
        }
    }

    fn handle_crd_item(&mut self, item: &Result<WatchItem, WatchClosed>) {
        let headers =
            |kind: &Kind| Vec::from_iter(kind.columns().iter().map(|it| (it.name, it.priority)));
        let before = self.watched_kind.kind.clone();
        self.watched_kind.update(&self.api, item);
        // Only the first Table has the headers, and later rows would not match them.
        if matches!(self.format, ResponseFormat::Table(_))
            && headers(&before) != headers(&self.watched_kind.kind)
        {
            self.is_finished = true;
        }
    }

    /// Returns the revision up to which all changes have been processed.
    pub fn revision(&self) -> Revision {
        self.processed_revision
    }

    fn handle_timer(&mut self) {
        let now = self.api.env().monotonic();
        self.is_finished = now >= self.expires_at;
        self.next_bookmark_at = now + BOOKMARK_INTERVAL;
        if self.bookmarks == Bookmarks::Allow {
            let event = self.bookmark(self.processed_revision, false);
            self.ready_events.push_back(Arc::new(event));
        }
    }

    fn close(&mut self, closed: WatchClosed) {
        match closed {
            WatchClosed::Compacted | WatchClosed::Restored => {
                let status = Status::resource_version_too_old(
                    self.processed_revision.0,
                    self.api.store().compacted().0,
                );
                self.fail(&status);
            }
            WatchClosed::Slow | WatchClosed::Stopped => self.is_finished = true,
        }
    }

    fn fail(&mut self, status: &Status) {
        self.is_finished = true;
        let object = to_json_bytes(&status.to_json());
        let event = WatchEvent::new(EventType::Error, &object, self.processed_revision);
        self.ready_events.push_back(Arc::new(event));
    }

    /// Loads the next page of the initial state. If canceled during a webhook call, the page is loaded again.
    async fn load_initial_page(&mut self) {
        let Some(initial) = self.initial.clone() else {
            return;
        };
        if initial.is_fully_loaded {
            self.initial = None;
            if initial.sends_bookmark {
                let event = self.bookmark(initial.revision, true);
                self.ready_events.push_back(Arc::new(event));
            }
            return;
        }
        let store = self.api.store().clone();
        let (mut items, mut last): (Vec<StoredObject>, _) = match &self.selection.key {
            Some(key) => match store.get_at(key, initial.revision) {
                Ok(found) => (found.into_iter().collect(), None),
                Err(_) => return self.close(WatchClosed::Compacted),
            },
            None => {
                let after = initial.after.as_ref();
                match self.selection.scan(&store, after, INITIAL_PAGE_LEN, initial.revision) {
                    Ok(page) => (page.items, page.resume_after),
                    Err(_) => return self.close(WatchClosed::Compacted),
                }
            }
        };
        if conversion_webhook(&self.watched_kind.kind).is_some() {
            let mut n_bytes = 0;
            let limit_index = items.iter().position(|it| {
                n_bytes += it.value.body.len();
                n_bytes >= CONVERTED_PAGE_BYTES
            });
            if let Some(index) = limit_index {
                last = Some(items[index].key.clone());
                items.truncate(index + 1);
            }
        }
        if let Err(status) = self.api.converter().convert(&self.watched_kind.kind, &mut items).await
        {
            return self.fail(&status);
        }
        self.unsent = items.into();
        self.initial =
            Some(InitialState { is_fully_loaded: last.is_none(), after: last, ..initial });
    }

    /// Converts and handles a change. If canceled, the change stays pending.
    async fn convert_and_handle_change(&mut self, change: &Change) {
        let converted = self.api.converter().convert_change(&self.watched_kind.kind, change).await;
        self.unconverted = None;
        match converted {
            Ok(change) => self.handle_change(&change),
            Err(status) => self.fail(&status),
        }
    }

    fn handle_change(&mut self, change: &Arc<Change>) {
        self.processed_revision = self.processed_revision.max(change.revision);
        if !self.selection.matches_key(&change.key) {
            return;
        }
        let before = change.previous.as_ref().filter(|it| self.selects(it));
        let after = change.current.as_ref().filter(|it| self.selects(it));
        let (event_type, stored) = match (before, after) {
            (None, Some(current)) => (EventType::Added, current),
            (Some(_), Some(current)) => (EventType::Modified, current),
            (Some(last), None) => (EventType::Deleted, last),
            (None, None) => return,
        };
        let kind = &self.watched_kind.kind;
        // A Table depends on the time and on earlier events, and decrypted Secrets are never cached.
        let is_shared = !matches!(self.format, ResponseFormat::Table(_))
            && !kind.storage_info().is_some_and(is_encrypted);
        let event = if is_shared {
            self.api.shared_events().get_or_encode(change, event_type, (kind, self.format), || {
                self.encode(event_type, stored, change.revision)
            })
        } else {
            self.encode(event_type, stored, change.revision).map(Arc::new)
        };
        self.push(event);
    }

    fn selects(&self, stored: &StoredObject) -> bool {
        // A damaged object is selected, so that encoding it fails the watch.
        if self.selection.selects_everything() || stored.verify_body().is_err() {
            return true;
        }
        let (codec, kind) = (self.api.codec(), &self.watched_kind.kind);
        let is_selected = if is_served_as_stored(kind) {
            self.selection.matches_body(stored, &stored.value.body)
        } else {
            let body = codec.verbatim_body(kind, stored).ok().flatten();
            body.and_then(|it| self.selection.matches_body(stored, &it))
        };
        is_selected.unwrap_or_else(|| {
            codec.decode_cached(kind, stored).is_ok_and(|it| self.selection.matches(&it))
        })
    }

    fn encode(
        &self,
        event_type: EventType,
        stored: &StoredObject,
        revision: Revision,
    ) -> Result<WatchEvent, Status> {
        let (codec, kind) = (self.api.codec(), &self.watched_kind.kind);
        let object = match self.format {
            ResponseFormat::Object => codec.encode(kind, stored, revision)?,
            ResponseFormat::CompleteObject => codec.encode_complete(kind, stored, revision)?,
            ResponseFormat::Metadata => codec.encode_metadata(kind, stored, revision)?,
            ResponseFormat::Table(include) => {
                let object = codec.decode_object(kind, stored, revision)?;
                let (now, columns) = (self.api.env().wall(), self.columns);
                Bytes::from(to_json_bytes(&single_row_table(kind, &object, include, now, columns)))
            }
        };
        let mut event = WatchEvent::new(event_type, &object, revision);
        event.object_id = Some((stored.key.clone(), stored.value.uid.clone()));
        let is_verbatim = self.format == ResponseFormat::Object && is_served_as_stored(kind);
        event.stored_body = is_verbatim.then(|| stored.value.body.clone());
        Ok(event)
    }

    fn push(&mut self, event: Result<Arc<WatchEvent>, Status>) {
        self.columns = ColumnDefinitions::Omitted; // Only the first Table has them.
        match event {
            Ok(event) => self.ready_events.push_back(event),
            Err(status) => self.fail(&status),
        }
    }

    fn bookmark(&mut self, revision: Revision, ends_initial_events: bool) -> WatchEvent {
        let mut metadata =
            json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if ends_initial_events {
            metadata["annotations"] = json!({INITIAL_EVENTS_END_ANNOTATION: "true"});
        }
        let (api_version, kind) = match self.format {
            ResponseFormat::Metadata => ("meta.k8s.io/v1".to_owned(), "PartialObjectMetadata"),
            _ => (self.watched_kind.kind.api_version(), self.watched_kind.kind.kind),
        };
        let mut object = json!({"kind": kind, "apiVersion": api_version, "metadata": metadata});
        if let ResponseFormat::Table(include) = self.format {
            // In a Table watch, a bookmark is a normal row. Include the metadata even if the client asked for none, so
            // that it can see the initial-events-end annotation (k8s.io/apiserver `asTable`).
            let include = match include {
                IncludeObject::None if ends_initial_events => IncludeObject::Metadata,
                other => other,
            };
            let columns = std::mem::replace(&mut self.columns, ColumnDefinitions::Omitted);
            object = single_row_table(
                &self.watched_kind.kind,
                &object,
                include,
                self.api.env().wall(),
                columns,
            );
        }
        if self.format == ResponseFormat::CompleteObject {
            object = unset_fields::add_to_value(&self.watched_kind.kind, &object);
        }
        WatchEvent::new(EventType::Bookmark, &to_json_bytes(&object), revision)
    }
}

/// Validates `sendInitialEvents` and `resourceVersionMatch`.
fn check_options(request: &WatchRequest) -> Result<(), Status> {
    match (request.initial_events, request.version_match) {
        (InitialEvents::Unset, Some(_)) => Err(invalid_options(
            "ListOptions",
            "resourceVersionMatch",
            "Forbidden: resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
        )),
        (InitialEvents::Unset, None) => Ok(()),
        (_, Some(VersionMatch::NotOlderThan)) => Ok(()),
        (_, None) => Err(invalid_options(
            "ListOptions",
            "resourceVersionMatch",
            "Forbidden: sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        )),
        (_, Some(VersionMatch::Exact)) => Err(invalid_options(
            "ListOptions",
            "resourceVersionMatch",
            "Unsupported value: \"Exact\": supported values: \"NotOlderThan\"",
        )),
    }
}
