//! Get and list.
//!
//! All pages of a list are read at one revision: the `continue` token holds it, and later pages read the store's
//! retained history. Stored bodies go into the response as text, and only the fields that a selector or a Table's cells
//! need are parsed. The response is a sequence of chunks, so a list of ten thousand pods is never one buffer.

use std::ops::Range;

use bytes::{Buf, Bytes};
use kactor_json::{Value, json};
use kactor_objects::json;
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_objects::table::{self, ColumnDefinitions};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_schema::Schema;
use kactor_store::StoredObject;

use crate::api::Api;
use crate::body_chunk::BodyChunk;
use crate::body_layout::{BodyLayout, unset_fields_of};
use crate::continue_token::ContinueToken;
use crate::representation::{
    effective_format, is_served_as_stored, storage_of, table_row, to_json_bytes,
};
use crate::request::{ApiResponseBody, IncludeObject, Request, Response, ResponseFormat};
use crate::resource_version::{self, ReadAt, RequestedVersion};
use crate::selection::Selection;
use crate::splice;
use crate::table_rows::{self, RowPrinter};
use crate::unset_fields::{self, UnsetFields};

/// Number of objects read from the store at a time.
const PAGE_LEN: usize = 500;
/// A response chunk is closed once it reaches this size. With its last item, it usually still fits into the 64 KiB that
/// TLS writes to the socket at a time.
const CHUNK_BYTES: usize = 56 << 10;
/// A response refers to a stored body only if it uses all but this many bytes of it. A reference keeps the whole body
/// alive, but only the response's length counts against the user's memory limit.
const UNUSED_BYTES_MAX: usize = 128;
/// A shorter part of a stored body is cheaper to copy than to refer to.
const REFERENCED_BYTES_MIN: usize = 256;

impl Api {
    pub(crate) async fn get(&self, request: &Request, kind: &Kind) -> Result<Response, Status> {
        let version = RequestedVersion::parse(request.options.resource_version.as_deref())?;
        self.wait_for_version(version, request.deadline).await?;
        let current = self.stored_object(request, kind)?;
        let stored = self.converter().convert_object(kind, &current).await?;
        let object =
            match request.options.format {
                ResponseFormat::Object => {
                    ApiResponseBody::from(self.codec().encode(kind, &stored, stored.modified)?)
                }
                ResponseFormat::CompleteObject => ApiResponseBody::from(
                    self.codec().encode_complete(kind, &stored, stored.modified)?,
                ),
                format => ApiResponseBody::from(self.codec().encode_as(
                    kind,
                    &self.codec().decode_object(kind, &stored, stored.modified)?,
                    format,
                )),
            };
        Ok(Response { revision: Some(stored.modified), ..Response::new(200, object) })
    }

    /// Returns the local copy of the requested object.
    pub(crate) fn stored_object(
        &self,
        request: &Request,
        kind: &Kind,
    ) -> Result<StoredObject, Status> {
        let name = request.resource.name.as_deref().unwrap_or_default();
        let not_found = || Status::not_found(kind, name);
        let key = self.object_key(request, kind)?;
        self.store().get(&key).ok_or_else(not_found)
    }

    pub(crate) fn object_key(&self, request: &Request, kind: &Kind) -> Result<Key, Status> {
        let storage = storage_of(kind)?;
        let name = request.resource.name.as_deref().unwrap_or_default();
        let namespace = request.resource.namespace.as_deref().unwrap_or_default();
        Key::new(storage.group, storage.resource, namespace, name)
            .map_err(|_| Status::not_found(kind, name))
    }

    pub(crate) async fn list(&self, request: &Request, kind: &Kind) -> Result<Response, Status> {
        let options = &request.options;
        let selection = Selection::new(
            kind,
            &request.resource,
            options.label_selector.as_deref(),
            options.field_selector.as_deref(),
        )?;
        let (revision, after) = self.list_position(request, &selection).await?;
        let limit = usize::try_from(options.limit).unwrap_or(usize::MAX);
        let mut list = ListWriter::new(self, kind, options.format);
        let expired_error = || self.list_expired(options.continue_token.as_deref());
        let page_end = self
            .collect_items(&selection, revision, after.clone(), limit, expired_error, &mut list)
            .await
            .map_err(|status| match status.code == 500 && selection.key.is_none() {
                true => self
                    .unreadable_objects_error(kind, &selection, revision, after)
                    .unwrap_or(status),
                false => status,
            })?;
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if let Some(last) = page_end {
            let start = last.as_str().strip_prefix(&selection.prefix).unwrap_or(last.as_str());
            metadata["continue"] = json!(ContinueToken::new(revision, start).encode());
            if !selection.has_selector() {
                let rest = self.store().range(&selection.prefix, Some(&last), 0, Some(revision));
                metadata["remainingItemCount"] =
                    json!(rest.map_err(|_| expired_error())?.remaining);
            }
        }
        Ok(Response { revision: Some(revision), ..Response::new(200, list.finish(metadata)) })
    }

    /// Returns the revision to read at and the key to start after.
    pub(crate) async fn list_position(
        &self,
        request: &Request,
        selection: &Selection,
    ) -> Result<(Revision, Option<Key>), Status> {
        let options = &request.options;
        // kube-apiserver rejects this in its storage layer, not in option validation, so the error differs.
        let version =
            RequestedVersion::parse(options.resource_version.as_deref()).map_err(|invalid| {
                let cause = invalid.message.split_once("is invalid: ").map_or("", |it| it.1);
                Status::bad_request(format!("invalid resource version: {cause}"))
            })?;
        if let Some(text) = options.continue_token.as_deref().filter(|it| !it.is_empty()) {
            if matches!(version, RequestedVersion::At(_)) {
                return Err(Status::bad_request(
                    "specifying resource version is not allowed when using continue",
                ));
            }
            let token = ContinueToken::decode(text)
                .map_err(|error| Status::bad_request(error.to_string()))?;
            let invalid_token = |_| {
                Status::bad_request("continue key is not valid: the token has no valid start key")
            };
            let after = Key::parse(&format!("{}{}", selection.prefix, token.after))
                .map_err(invalid_token)?;
            let read_revision = match token.revision {
                0 => self.store().revision(), // The client continues an expired list without a consistent snapshot.
                revision => Revision(revision),
            };
            self.wait_for_version(RequestedVersion::At(read_revision), request.deadline).await?;
            return Ok((read_revision, Some(after)));
        }
        let read_at =
            resource_version::list_read_at(version, options.version_match, options.limit)?;
        self.wait_for_version(version, request.deadline).await?;
        Ok(match read_at {
            ReadAt::Now => (self.store().revision(), None),
            ReadAt::Exactly(revision) => (revision, None),
        })
    }

    /// Returns the error for a compacted revision. For a paginated list, it has a token that continues without a
    /// consistent snapshot.
    fn list_expired(&self, token: Option<&str>) -> Status {
        match token.and_then(|it| ContinueToken::decode(it).ok()) {
            Some(token) => {
                let inconsistent = ContinueToken { revision: 0, ..token };
                Status::continue_expired(Some(inconsistent.encode()))
            }
            None => Status::expired("The resourceVersion for the provided list is too old."),
        }
    }

    /// Writes the selected objects into `list`. Returns the key to continue after, if `limit` was reached before the
    /// end.
    async fn collect_items(
        &self,
        selection: &Selection,
        revision: Revision,
        mut after: Option<Key>,
        limit: usize,
        expired_error: impl Fn() -> Status,
        list: &mut ListWriter<'_>,
    ) -> Result<Option<Key>, Status> {
        if let Some(key) = &selection.key {
            let object = self.store().get_at(key, revision).map_err(|_| expired_error())?;
            if let Some(stored) = object {
                let converted = self.converter().convert_object(list.kind, &stored).await?;
                list.add(&converted, selection)?;
            }
            return Ok(None);
        }
        let limit = if limit == 0 { usize::MAX } else { limit };
        let is_plain = !selection.has_selector() && is_served_as_stored(list.kind);
        let needs_only_bodies = is_plain && list.format == ResponseFormat::Object;
        let prints_in_place = is_plain
            && list.kind.list_printer.is_some()
            && list.format == ResponseFormat::Table(IncludeObject::Metadata);
        loop {
            let page_len = PAGE_LEN.min(limit - list.n_items);
            if needs_only_bodies
                && let Some(page) =
                    selection.scan_bodies(self.store(), after.as_ref(), page_len, revision)
            {
                page.bodies.into_iter().for_each(|(body, modified)| list.add_body(body, modified));
                after = page.resume_after;
            } else if prints_in_place
                && let Some(resume_after) =
                    selection.visit(self.store(), after.as_ref(), page_len, revision, |page| {
                        table_rows::prefetch(page);
                        page.iter().map_while(|it| list.add_verbatim(it, &it.value.body)).count()
                    })
            {
                after = resume_after;
            } else {
                let mut page = selection
                    .scan(self.store(), after.as_ref(), page_len, revision)
                    .map_err(|_| expired_error())?;
                self.converter().convert(list.kind, &mut page.items).await?;
                // Each object is dropped while it is still in the CPU's cache.
                page.items.into_iter().try_for_each(|it| list.add(&it, selection))?;
                after = page.resume_after;
            }
            if after.is_none() || list.n_items == limit {
                return Ok(after);
            }
        }
    }

    /// Returns one page of the selected objects in the current state, and the key to continue after. Like a list, it
    /// fails if an object cannot be read.
    pub(crate) async fn selected_page(
        &self,
        kind: &Kind,
        selection: &Selection,
        after: Option<&Key>,
    ) -> Result<(Vec<StoredObject>, Option<Key>), Status> {
        // The revision can be compacted before it is read, but then a newer one is readable.
        let mut page = loop {
            if let Ok(page) = selection.scan(self.store(), after, PAGE_LEN, self.store().revision())
            {
                break page;
            }
        };
        self.converter().convert(kind, &mut page.items).await?;
        let mut selected = Vec::new();
        for stored in page.items.into_iter().filter(|it| selection.matches_key(&it.key)) {
            if selection.matches(&self.codec().decode_object(kind, &stored, stored.modified)?) {
                selected.push(stored);
            }
        }
        Ok((selected, page.resume_after))
    }
}

/// Builds a list response in the requested format.
struct ListWriter<'a> {
    api: &'a Api,
    kind: &'a Kind,
    format: ResponseFormat,
    /// The kind's schema, if the response contains objects that can have unset fields.
    unset_fields_schema: Option<&'a Schema>,
    rows: RowPrinter<'a>,
    chunks: Vec<BodyChunk>,
    /// The text of the open chunk, and the stored bodies that will be inserted into it.
    buffer: Vec<u8>,
    insertions: Vec<(usize, Bytes)>,
    inserted_bytes: usize,
    n_items: usize,
}

impl<'a> ListWriter<'a> {
    fn new(api: &'a Api, kind: &'a Kind, format: ResponseFormat) -> Self {
        let rows = RowPrinter::new(kind, api.env().wall());
        let is_complete = matches!(
            format,
            ResponseFormat::CompleteObject | ResponseFormat::Table(IncludeObject::Object)
        );
        Self {
            api,
            kind,
            format: effective_format(kind, format),
            unset_fields_schema: unset_fields::schema_of(kind).filter(|_| is_complete),
            rows,
            chunks: Vec::new(),
            buffer: Vec::new(),
            insertions: Vec::new(),
            inserted_bytes: 0,
            n_items: 0,
        }
    }

    /// Adds the object if it is selected.
    fn add(&mut self, stored: &StoredObject, selection: &Selection) -> Result<(), Status> {
        let revision = stored.modified;
        if let Some(body) = self.api.codec().verbatim_body(self.kind, stored)? {
            match selection.matches_body(stored, &body) {
                Some(false) => return Ok(()),
                Some(true) if self.add_verbatim(stored, &body).is_some() => return Ok(()),
                _ => {}
            }
        }
        let mut object = self.api.codec().decode_object(self.kind, stored, revision)?;
        if !selection.matches(&object) {
            return Ok(());
        }
        match self.format {
            ResponseFormat::Object | ResponseFormat::CompleteObject => {
                // Custom resources keep `apiVersion` and `kind` in lists.
                if self.kind.custom.is_none() {
                    json::remove(&mut object, "apiVersion");
                    json::remove(&mut object, "kind");
                }
                let mut item = Bytes::from(to_json_bytes(&object));
                if let Some(schema) = self.unset_fields_schema {
                    item = UnsetFields::find(schema, &item).apply(item);
                }
                self.begin_item().extend_from_slice(&item);
            }
            ResponseFormat::Metadata => {
                let item =
                    to_json_bytes(&table::partial_object_metadata(&object, "meta.k8s.io/v1"));
                self.begin_item().extend_from_slice(&item);
            }
            ResponseFormat::Table(include) => {
                let now = self.api.env().wall();
                let row = to_json_bytes(&table_row(self.kind, &object, include, now));
                self.begin_item().extend_from_slice(&row);
            }
        }
        Ok(())
    }

    /// Adds an object by copying its stored text. Adds nothing and returns `None` if the body is malformed.
    fn add_verbatim(&mut self, stored: &StoredObject, body: &Bytes) -> Option<()> {
        let revision = stored.modified;
        let unset = self.unset_fields_schema.map(|it| unset_fields_of(stored, body, it));
        match self.format {
            ResponseFormat::Object | ResponseFormat::CompleteObject => match unset {
                Some(unset) => self.add_edited_body(body, &unset, revision),
                None => self.add_body(body.clone(), revision),
            },
            ResponseFormat::Metadata => {
                let metadata = BodyLayout::of(stored, body)?.metadata(body);
                splice::append_partial_metadata(self.begin_item(), metadata, revision);
            }
            ResponseFormat::Table(include) => {
                let complete = unset.map(|it| it.apply(body.clone()));
                let mut row = self.rows.row(stored, body)?;
                row.body = complete.as_ref().unwrap_or(body);
                row.append_to(self.begin_item(), include);
            }
        }
        Some(())
    }

    fn add_body(&mut self, mut body: Bytes, revision: Revision) {
        let rest = splice::append_item_head(self.begin_item(), &body, revision);
        body.advance(rest);
        if rest <= UNUSED_BYTES_MAX {
            self.insert(body);
        } else {
            self.buffer.extend_from_slice(&body);
        }
    }

    /// Like `add_body`. The response refers to the parts of the stored body between the edits.
    fn add_edited_body(&mut self, body: &Bytes, unset: &UnsetFields, revision: Revision) {
        let item_start = self.begin_item().len();
        let mut start = splice::append_item_head(&mut self.buffer, body, revision);
        if start > UNUSED_BYTES_MAX || unset.edits().next().is_some_and(|it| it.0.start < start) {
            self.buffer.truncate(item_start);
            let body = unset.apply(body.clone());
            let rest = splice::append_item_head(&mut self.buffer, &body, revision);
            return self.buffer.extend_from_slice(&body[rest..]);
        }
        for (replaced, text) in unset.edits() {
            self.append_part(body, start..replaced.start);
            self.buffer.extend_from_slice(text);
            start = replaced.end;
        }
        self.append_part(body, start..body.len());
    }

    fn append_part(&mut self, body: &Bytes, part: Range<usize>) {
        match part.len() {
            ..REFERENCED_BYTES_MIN => self.buffer.extend_from_slice(&body[part]),
            _ => self.insert(body.slice(part)),
        }
    }

    fn insert(&mut self, part: Bytes) {
        self.inserted_bytes += part.len();
        self.insertions.push((self.buffer.len(), part));
    }

    /// Returns the buffer to which the next item must be appended.
    fn begin_item(&mut self) -> &mut Vec<u8> {
        if self.buffer.len() + self.inserted_bytes >= CHUNK_BYTES {
            self.close_chunk();
        }
        if self.n_items > 0 {
            self.buffer.push(b',');
        }
        self.n_items += 1;
        &mut self.buffer
    }

    fn close_chunk(&mut self) {
        // A copy has no spare capacity, and the buffer need not grow again for the next chunk.
        let text = Bytes::copy_from_slice(&self.buffer);
        self.chunks.push(BodyChunk::new(text, std::mem::take(&mut self.insertions)));
        self.buffer.clear();
        self.inserted_bytes = 0;
    }

    fn finish(mut self, metadata: Value) -> ApiResponseBody {
        self.chunks.insert(0, Bytes::from(self.list_prefix(metadata)).into());
        self.buffer.extend_from_slice(b"]}");
        self.close_chunk();
        ApiResponseBody::new(self.chunks)
    }

    /// Returns the JSON that precedes the first item or row.
    fn list_prefix(&self, metadata: Value) -> String {
        let (api_version, kind) = match self.format {
            ResponseFormat::Object | ResponseFormat::CompleteObject => {
                (self.kind.api_version(), self.kind.list_kind())
            }
            ResponseFormat::Metadata => {
                ("meta.k8s.io/v1".to_owned(), "PartialObjectMetadataList".to_owned())
            }
            ResponseFormat::Table(_) => {
                let mut table =
                    table::table(self.kind, metadata, Vec::new(), ColumnDefinitions::Included);
                json::remove(&mut table, "rows");
                let mut text = table.to_string();
                text.pop(); // Remove the closing brace, so that `rows` can be appended.
                return text + ",\"rows\":[";
            }
        };
        format!(
            "{{\"kind\":{},\"apiVersion\":{},\"metadata\":{metadata},\"items\":[",
            json!(kind),
            json!(api_version)
        )
    }
}
