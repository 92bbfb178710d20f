//! Requests for objects that fit in memory, and listings of whole folders. Backups of volumes consist of those.

use std::ops::Range;

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use reqwest::StatusCode;
use rusty_s3::Method;

use super::retry::{ErrorResponse, status_of};
use super::{NOT_STORED, S3Client, read_xml, redact, responses};
use crate::listing::FileEntry;

/// With 1000 objects of at least 8 MiB on a page, this allows for a repository of 15 TiB.
const PAGES_MAX: usize = 2000;
const OBJECT_BYTES_MAX: usize = 512 << 20;

impl S3Client {
    /// Returns an object, or as much of a non-empty range as exists. Returns `None` if there is no such object.
    pub async fn get_bytes(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> anyhow::Result<Option<Vec<u8>>> {
        let mut attempts = self.attempts(Some(name))?;
        loop {
            let mut request = self.request(Method::Get, &attempts, &[], &[])?;
            if let Some(Range { start, end }) = &range {
                let last = end.saturating_sub(1);
                request = request.header(http::header::RANGE, format!("bytes={start}-{last}"));
            }
            let get = async {
                let (mut response, mut body) = (self.send(request).await?, Vec::new());
                while let Some(chunk) = response.chunk().await.map_err(redact)? {
                    body.extend_from_slice(&chunk);
                    ensure!(body.len() <= OBJECT_BYTES_MAX, "the object is larger than 512 MiB");
                }
                // A server may ignore the range and send the whole object.
                if let Some(range) = &range
                    && response.status() != StatusCode::PARTIAL_CONTENT
                {
                    body.truncate(range.end as usize);
                    body = body.split_off(body.len().min(range.start as usize));
                }
                anyhow::Ok(body)
            };
            match get.await {
                Ok(body) => return Ok(Some(body)),
                Err(error) if is_missing_object(&error) => return Ok(None),
                Err(error) if status_of(&error) == Some(StatusCode::RANGE_NOT_SATISFIABLE) => {
                    return Ok(Some(Vec::new()));
                }
                Err(error) => attempts.prepare_next(error).await?,
            }
        }
    }

    /// Uploads an object with a signed checksum. With `is_new`, fails if it exists and the server can tell.
    pub async fn put_bytes(&self, name: &str, body: Bytes, mut is_new: bool) -> anyhow::Result<()> {
        let checksum = BASE64_STANDARD.encode(md5::compute(&body).0);
        let mut attempts = self.attempts(Some(name))?;
        loop {
            let headers = [("content-md5", checksum.as_str()), ("if-none-match", "*")];
            let headers = &headers[..if is_new { 2 } else { 1 }];
            let request = self.request(Method::Put, &attempts, &[], headers)?.body(body.clone());
            match self.send(request).await {
                Ok(response) => {
                    // Every S3 server answers an upload with an ETag, and a web server usually does not.
                    ensure!(response.headers().contains_key(http::header::ETAG), NOT_STORED);
                    return Ok(());
                }
                Err(error) if is_new && status_of(&error) == Some(StatusCode::NOT_IMPLEMENTED) => {
                    is_new = false;
                }
                Err(error) => attempts.prepare_next(error).await?,
            }
        }
    }

    /// Lists the objects at any depth whose names start with `prefix`. The names are relative to the prefix.
    pub async fn list_all(&self, prefix: &str) -> anyhow::Result<Vec<FileEntry>> {
        Ok(self.list_pages(prefix, false).await?.0)
    }

    /// Lists the folders directly in `prefix`, which is empty or ends with a slash.
    pub async fn list_folders(&self, prefix: &str) -> anyhow::Result<Vec<String>> {
        let listing = self.list_pages(prefix, true).await;
        Ok(listing.with_context(|| format!("failed to list {}", self.config.location(prefix)))?.1)
    }

    async fn list_pages(
        &self,
        prefix: &str,
        is_delimited: bool,
    ) -> anyhow::Result<(Vec<FileEntry>, Vec<String>)> {
        let prefix = format!("{}{prefix}", self.config.folder);
        let (mut entries, mut folders, mut token) = (Vec::new(), Vec::new(), None::<String>);
        for _ in 0..PAGES_MAX {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str())];
            query.extend(is_delimited.then_some(("delimiter", "/")));
            query.extend(token.as_deref().map(|it| ("continuation-token", it)));
            let mut attempts = self.attempts(None)?;
            let xml = loop {
                let page =
                    async { read_xml(self.call(Method::Get, &attempts, &query).await?).await };
                match page.await {
                    Ok(xml) => break xml,
                    Err(error) => attempts.prepare_next(error).await?,
                }
            };
            let page = responses::parse_listing(&xml, &prefix)?;
            entries.extend(page.entries);
            folders.extend(page.folders);
            token = page.continuation_token;
            if token.is_none() {
                return Ok((entries, folders));
            }
        }
        bail!("the listing has more than {PAGES_MAX} pages")
    }
}

/// A missing bucket must not look like a bucket without backups.
pub(super) fn is_missing_object(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ErrorResponse>().is_some_and(|response| {
        let is_bucket = response.detail.as_ref().is_some_and(|it| it.starts_with("NoSuchBucket:"));
        response.status == StatusCode::NOT_FOUND && !is_bucket
    })
}
