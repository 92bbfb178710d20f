//! Checks that run before a request is given an API Priority and Fairness seat or a memory reservation: whether it is
//! authorized, and how large it is likely to be.

use kactor_objects::status::Status;
use kactor_protocol::store::Key;

use crate::api::Api;
use crate::continue_token::ContinueToken;
use crate::dispatch::authorization_attributes;
use crate::request::{IncludeObject, Operation, Request, ResponseFormat};
use crate::selection::Selection;

/// The estimate for a list that is probably much smaller than what it scans: it has a selector, or omits the objects.
const PARTIAL_LIST_BYTES_MAX: usize = 4 << 20;
/// Number of objects read from the store at a time.
const PAGE_LEN: usize = 500;

/// The size of the stored objects that a request touches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoredSize {
    /// The bytes that the request may have to scan. Counting stops once it cannot change `expected_bytes`.
    pub scanned_bytes: usize,
    /// The estimated size of the response.
    pub expected_bytes: usize,
}

impl Api {
    /// Authorizes a request before its body is read, and records a rejection as [`Api::handle`] would. `handle` still
    /// authorizes it again.
    pub async fn authorize_early(&self, request: &Request) -> Result<(), Status> {
        let attributes = authorization_attributes(request);
        let decision = match self.try_authorize(&attributes) {
            Some(decision) => decision,
            // An early check would call the authorization webhook a second time. That is worthwhile only for writes,
            // where it can avoid reading the body.
            None if !request.operation.is_write() => return Ok(()),
            None => self.authorize_with_webhooks(&attributes, request.deadline).await,
        };
        decision.to_result(&attributes).inspect_err(|status| {
            self.record_outcome(self.env().wall(), request, Some(&decision), &Err(status.clone()));
        })
    }

    /// Estimates the request's size from the local state. Returns zero for a request that `handle` will reject.
    pub fn stored_size(&self, request: &Request) -> StoredSize {
        self.try_stored_size(request).unwrap_or_default()
    }

    fn try_stored_size(&self, request: &Request) -> Option<StoredSize> {
        let (kind, options) = (self.local_kind(&request.resource).ok()?, &request.options);
        let object_size = |key: &Key| {
            let len = self.store().get(key)?.value.body.len();
            Some(StoredSize { scanned_bytes: len, expected_bytes: len })
        };
        if !matches!(request.operation, Operation::List | Operation::DeleteCollection) {
            request.resource.name.as_ref()?;
            return object_size(&self.object_key(request, &kind).ok()?);
        }
        let (labels, fields) =
            (options.label_selector.as_deref(), options.field_selector.as_deref());
        let selection = Selection::new(&kind, &request.resource, labels, fields).ok()?;
        if let Some(key) = &selection.key {
            return object_size(key);
        }
        let is_list = request.operation == Operation::List;
        let (mut n_left, mut after) = match usize::try_from(options.limit) {
            Ok(limit @ 1..) if is_list && !selection.has_selector() => {
                let token = options.continue_token.as_deref();
                let token = token.and_then(|it| ContinueToken::decode(it).ok());
                let key = token.map(|it| format!("{}{}", selection.prefix, it.after));
                (limit, key.and_then(|it| Key::parse(&it).ok()))
            }
            _ => (usize::MAX, None),
        };
        let has_objects = matches!(
            options.format,
            ResponseFormat::Object
                | ResponseFormat::CompleteObject
                | ResponseFormat::Table(IncludeObject::Object)
        );
        // Only a list is capped at `PARTIAL_LIST_BYTES_MAX`. A list whose response turns out larger can still be
        // rejected, but a deletecollection has deleted the objects by then.
        let expected_bytes_max = match is_list && (selection.has_selector() || !has_objects) {
            true => PARTIAL_LIST_BYTES_MAX,
            false => usize::MAX,
        };
        let mut scanned_bytes = 0;
        while n_left > 0 && scanned_bytes < expected_bytes_max {
            let page_len = n_left.min(PAGE_LEN);
            // An estimate needs no consistent snapshot.
            let (n_bytes, last) = selection.page_bytes(self.store(), after.as_ref(), page_len);
            scanned_bytes += n_bytes;
            n_left -= page_len;
            after = last;
            if after.is_none() {
                break;
            }
        }
        Some(StoredSize { scanned_bytes, expected_bytes: scanned_bytes.min(expected_bytes_max) })
    }
}
