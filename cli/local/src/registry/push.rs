//! The requests with which `docker push` and similar tools store an image.

use std::io::{self, Write};

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use kactor_images::{Digest, ImageReference};

use super::content::{ContentStore, MANIFEST_BYTES_MAX};
use super::route::Route;
use super::{Reply, query_value, referrers, reply};

pub async fn respond(
    store: &ContentStore,
    route: Route,
    request: Request<Incoming>,
) -> io::Result<Reply> {
    match (request.method().clone(), route) {
        (Method::POST, Route::NewUpload(image)) => {
            // All repositories share their blobs. Opening one counts as its use.
            let mounted = query_value(&request, "mount").and_then(|it| it.parse().ok());
            match mounted.filter(|it| store.open(it).is_ok()) {
                Some(digest) => Ok(created(&image, "blobs", &digest)),
                None => upload(store, &image, store.begin_upload()?, request).await,
            }
        }
        (Method::PATCH | Method::PUT, Route::Upload(image, id)) => {
            upload(store, &image, id, request).await
        }
        (Method::GET, Route::Upload(image, id)) => {
            progress(store, &image, id, StatusCode::NO_CONTENT)
        }
        (Method::DELETE, Route::Upload(_, id)) => {
            store.cancel_upload(id);
            Ok(reply(StatusCode::NO_CONTENT, &[], Bytes::new()))
        }
        (Method::PUT, Route::Manifest(image)) => {
            let body = Limited::new(request.into_body(), MANIFEST_BYTES_MAX).collect().await;
            let digest = store.put_manifest(&image, &body.map_err(io::Error::other)?.to_bytes())?;
            let mut reply = created(&image, "manifests", &digest);
            if let Some(subject) = referrers::record(store, &image, &digest)? {
                let value = subject.as_str().parse().expect("a digest is valid in a header");
                reply.headers_mut().insert("oci-subject", value);
            }
            Ok(reply)
        }
        _ => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "this registry only takes pushes and pulls",
        )),
    }
}

/// Appends the body. A request that names the digest is the last one.
async fn upload(
    store: &ContentStore,
    image: &ImageReference,
    id: u64,
    request: Request<Incoming>,
) -> io::Result<Reply> {
    let digest = query_value(&request, "digest").map(|it| it.parse::<Digest>()).transpose();
    let digest = digest.map_err(|it| io::Error::new(io::ErrorKind::InvalidData, it))?;
    check_chunk_start(&request, store.upload_bytes(id)?)?;
    let (mut file, mut body) = (store.append_to(id)?, request.into_body());
    while let Some(frame) = body.frame().await {
        let chunk = frame.map_err(io::Error::other).map(|it| it.into_data().unwrap_or_default());
        chunk.and_then(|it| file.write_all(&it)).inspect_err(|_| store.cancel_upload(id))?;
    }
    if let Some(digest) = digest {
        store.finish_upload(id, &digest)?;
        return Ok(created(image, "blobs", &digest));
    }
    progress(store, image, id, StatusCode::ACCEPTED)
}

/// A chunk that is repeated or out of order must not be appended.
fn check_chunk_start(request: &Request<Incoming>, n_bytes: u64) -> io::Result<()> {
    let Some(range) = request.headers().get(http::header::CONTENT_RANGE) else { return Ok(()) };
    let range = range.to_str().unwrap_or_default().trim_start_matches("bytes ");
    if range.split_once('-').is_some_and(|it| it.0.parse() == Ok(n_bytes)) {
        return Ok(());
    }
    let message = format!("the next chunk must start at byte {n_bytes}");
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}

/// Tells the client where to continue.
fn progress(
    store: &ContentStore,
    image: &ImageReference,
    id: u64,
    status: StatusCode,
) -> io::Result<Reply> {
    let location = format!("/v2/{}/blobs/uploads/{id}", image.repository);
    let (range, id) = (format!("0-{}", store.upload_bytes(id)?.saturating_sub(1)), id.to_string());
    let headers = [
        ("location", location.as_str()),
        ("range", range.as_str()),
        ("docker-upload-uuid", id.as_str()),
    ];
    Ok(reply(status, &headers, Bytes::new()))
}

fn created(image: &ImageReference, collection: &str, digest: &Digest) -> Reply {
    let location = format!("/v2/{}/{collection}/{digest}", image.repository);
    let headers = [("location", location.as_str()), ("docker-content-digest", digest.as_str())];
    reply(StatusCode::CREATED, &headers, Bytes::new())
}
