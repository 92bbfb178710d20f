//! Snapshots, backups of volumes, and an S3 endpoint that misbehaves: it stores nothing, changes data, denies reads or
//! deletions, or fails for a moment.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use kactor_tests::harness::{NodeRuntime, TestCluster, process, wait_until};
use parking_lot::Mutex;
use serde_json::json;

use super::engine::{backup_of, bucket_location, succeed};
use super::{stdout_of, wait_status};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    WebPage,
    ChangedData,
    ReadDenied,
    SlowDown,
    BrokenConnection,
    Redirect,
}

#[derive(Default)]
pub(crate) struct Bucket {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Applies to every request.
    fault: Option<Fault>,
    /// Each applies to one request, the last one first.
    next_faults: Vec<Fault>,
    was_listed: bool,
    n_deleted: usize,
}

impl Bucket {
    fn listing(&self, prefix: &str) -> String {
        let time = "<LastModified>1970-01-01T00:00:02.000Z</LastModified>";
        let entry = |name: &String| {
            let size = self.objects[name].len();
            format!("<Contents><Key>{name}</Key><Size>{size}</Size>{time}</Contents>")
        };
        let entries: Vec<String> =
            self.objects.keys().filter(|it| it.starts_with(prefix)).map(entry).collect();
        format!("<ListBucketResult>{}</ListBucketResult>", entries.concat())
    }
}

/// Returns the lines of the head, and the body.
fn read_request(stream: &TcpStream) -> io::Result<(Vec<String>, Vec<u8>)> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|it| !it.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|it| it.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |it| it.parse().unwrap())];
    reader.read_exact(&mut body)?;
    Ok((head, body))
}

fn serve(mut stream: TcpStream, bucket: &Mutex<Bucket>) -> io::Result<()> {
    let (head, body) = read_request(&stream)?;
    let header = |name: &str| head.iter().find_map(|it| it.strip_prefix(name));
    let mut words = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.split([' ', '?']);
    let (method, path) = (words.next().unwrap(), words.next().unwrap());
    let name = path.rsplit('/').next().unwrap().to_owned();

    let mut bucket = bucket.lock();
    bucket.was_listed |= name.is_empty();
    let fault = bucket.next_faults.pop().or(bucket.fault);
    let (status, mut data) = match (method, fault) {
        (_, Some(Fault::WebPage)) => ("200 OK".to_owned(), b"<html>Sign in</html>".to_vec()),
        (_, Some(Fault::SlowDown)) => ("503 Slow Down".to_owned(), Vec::new()),
        (_, Some(Fault::Redirect)) => (format!("307 Moved\r\nlocation: /other/{name}"), Vec::new()),
        ("PUT", _) => {
            bucket.objects.insert(name, body);
            ("200 OK\r\netag: \"1\"".to_owned(), Vec::new())
        }
        ("DELETE", _) => {
            bucket.n_deleted += usize::from(bucket.objects.remove(&name).is_some());
            ("200 OK".to_owned(), Vec::new())
        }
        (_, Some(Fault::ReadDenied)) => ("403 Forbidden".to_owned(), Vec::new()),
        _ => match (bucket.objects.get(&name), header("range: bytes=")) {
            // Like a server that ignores ranges, a broken response always starts at the beginning.
            (Some(data), Some(range)) if fault.is_none() => {
                let start: usize = range.trim_end_matches('-').parse().unwrap();
                ("206 Partial Content".to_owned(), data[start..].to_vec())
            }
            (Some(data), _) => ("200 OK".to_owned(), data.clone()),
            (None, _) => ("200 OK".to_owned(), bucket.listing("").into_bytes()),
        },
    };
    write!(
        stream,
        "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        data.len()
    )?;
    match fault {
        Some(Fault::ChangedData) => data.iter_mut().take(1).for_each(|it| *it ^= 1),
        Some(Fault::BrokenConnection) => data.truncate(9000 / (1 + bucket.next_faults.len())),
        _ => {}
    }
    stream.write_all(&data)
}

/// Serves an empty bucket on loopback, and returns it with its `--s3-endpoint`.
pub(super) fn start_bucket() -> (String, Arc<Mutex<Bucket>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("--s3-endpoint={}", listener.local_addr().unwrap());
    let bucket = Arc::new(Mutex::new(Bucket::default()));
    let served = bucket.clone();
    std::thread::Builder::new()
        .spawn(move || listener.incoming().flatten().for_each(|it| drop(serve(it, &served))))
        .unwrap();
    (endpoint, bucket)
}

#[test]
fn upload_counts_once_it_is_read_back_and_downloads_survive_temporary_errors() {
    let (endpoint, bucket) = start_bucket();
    bucket.lock().fault = Some(Fault::WebPage);
    let s3 = [
        "--s3",
        &endpoint,
        "--s3-insecure",
        "--s3-bucket=b",
        "--s3-access-key=k",
        "--s3-secret-key=s",
    ];
    let mut host = TestCluster::new_stopped(NodeRuntime::None);
    host.set_env("NO_PROXY", "127.0.0.1");
    let flags = [&s3[..], &["--snapshot-schedule=@every 1s", "--s3-retention=1"]].concat();
    host.spawn_with(&flags);
    host.wait_ready();

    let mut n_failures = 0;
    for fault in [Fault::WebPage, Fault::ChangedData] {
        bucket.lock().fault = Some(fault);
        let status = wait_status(&host, "the upload fails", |it| {
            let snapshots = &it["snapshots"];
            snapshots["failures"].as_u64() > Some(n_failures + 1) || snapshots["file"].is_string()
        });
        assert!(status["snapshots"]["file"].is_null(), "{fault:?} counts as a backup");
        assert!(status["wrong"].to_string().contains("returns other data"), "{status}");
        n_failures = status["snapshots"]["failures"].as_u64().unwrap();
    }
    assert!(bucket.lock().n_deleted > 0, "a changed upload must not stay in the bucket");
    bucket.lock().fault = Some(Fault::ReadDenied);
    wait_status(&host, "the backup is reported as unverified", |it| {
        it["wrong"].to_string().contains("uploaded but not verified")
    });
    assert!(!bucket.lock().was_listed, "retention must wait for a verified upload");
    // Once a second upload has arrived, the first one is no longer being read back.
    let damaged = wait_until("two uploads are unverified", || {
        let mut bucket = bucket.lock();
        let name = bucket.objects.keys().nth_back(1).cloned().ok_or("fewer uploads".to_owned())?;
        bucket.objects.insert(name.clone(), b"damaged".to_vec());
        Ok(name)
    });
    host.kill();
    bucket.lock().fault = None;
    host.spawn_with(&flags);
    host.wait_ready();
    wait_status(&host, "a verified backup clears the problem", |it| {
        it["snapshots"]["file"].is_string() && !it["wrong"].to_string().contains("snapshot")
    });
    host.kill();
    assert!(bucket.lock().objects.contains_key(&damaged), "retention must not count this upload");

    let name = bucket.lock().objects.keys().next_back().unwrap().clone();
    for faults in [
        &[Fault::SlowDown, Fault::SlowDown][..],
        &[Fault::BrokenConnection, Fault::BrokenConnection],
        &[Fault::Redirect],
    ] {
        bucket.lock().next_faults = faults.to_vec();
        let mut inspect = host.command(&[&["snapshot", "inspect", &name], &s3[..]].concat());
        let output = stdout_of(process::run(inspect.env("NO_PROXY", "127.0.0.1"), ""));
        assert!(output.contains("complete and intact"), "{faults:?}: {output}");
    }
}

/// Serves a repository to credentials that cannot delete. Only requests for packs meet `next_faults`.
fn serve_repository(mut stream: TcpStream, bucket: &Mutex<Bucket>) -> io::Result<()> {
    let (head, body) = read_request(&stream)?;
    let line = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.replace("%2F", "/");
    let words: Vec<&str> = line.split([' ', '?', '&']).collect();
    let key = words[1].trim_start_matches("/backups/");
    let mut bucket = bucket.lock();
    let is_down = key.contains("/data/") && bucket.next_faults.pop().is_some();
    let (status, data) = match (words[0], words.iter().find_map(|it| it.strip_prefix("prefix="))) {
        _ if is_down => ([503, 520][bucket.next_faults.len() % 2], Vec::new()),
        ("DELETE", _) => (403, Vec::new()),
        ("PUT", _) => {
            bucket.objects.insert(key.to_owned(), body);
            (200, Vec::new())
        }
        (_, Some(prefix)) => (200, bucket.listing(prefix).into_bytes()),
        _ => bucket.objects.get(key).map_or((404, Vec::new()), |it| (200, it.clone())),
    };
    let headers = format!("etag: 1\r\nconnection: close\r\ncontent-length: {}", data.len());
    write!(stream, "HTTP/1.1 {status} Status\r\n{headers}\r\n\r\n")?;
    stream.write_all(&data)
}

/// Serves the empty bucket `backups` with [`serve_repository`].
pub(crate) fn start_repository_bucket(ip: &str) -> (SocketAddr, Arc<Mutex<Bucket>>) {
    let listener = TcpListener::bind((ip, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let bucket = Arc::new(Mutex::new(Bucket::default()));
    let served = bucket.clone();
    std::thread::Builder::new()
        .spawn(move || {
            listener.incoming().flatten().for_each(|it| drop(serve_repository(it, &served)))
        })
        .unwrap();
    (address, bucket)
}

#[test]
fn volume_backup_outlasts_an_outage_and_leaves_no_lock_that_it_cannot_delete() {
    let (address, bucket) = start_repository_bucket("127.0.0.1");
    let location = bucket_location(&format!("http://{address}/backups/"));
    let [volume, restored] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    std::fs::write(volume.path().join("rows"), "saved").unwrap();

    // These take longer than the client waits for a bucket that has never answered.
    bucket.lock().next_faults = vec![Fault::SlowDown; 6];
    let outcome = succeed(&location, &backup_of(volume.path()));
    assert_eq!(outcome["Backup"][0]["Ok"]["problem"], "CannotDeleteLocks");
    bucket.lock().next_faults.extend([Fault::SlowDown; 2]);
    succeed(&location, &json!({"Restore": {"target": restored.path()}}));
    assert_eq!(std::fs::read_to_string(restored.path().join("rows")).unwrap(), "saved");
    let bucket = bucket.lock();
    assert!(bucket.next_faults.is_empty());
    assert_eq!(bucket.objects.keys().find(|it| it.contains("/locks/")), None);
}
