//! `/logs/PATH`: lists the directories and streams the files below the host's log directory. With
//! `?query=`, serves the logs of services from the journal or from their files.
//!
//! Pods can write there through hostPath volumes, so names and symlinks are untrusted: every path is resolved beneath
//! the directory, only regular files are opened, and names are escaped.

use std::fs::{self, File};
use std::io::{self, Read, Take};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use kactor_mounts::confined_dir::{ConfinedDir, proc_fd_path};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::Env;
use kactor_streams::query::Query;
use nix::errno::Errno;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use self::journal::Journal;
use self::query::{JournalFilter, LogQuery};
use crate::error::KubeletApiError;
use crate::reply::{self, KubeletResponse};
use crate::route::NodeLogPath;

pub(crate) mod journal;
mod query;

/// Used without `--host-log-dir`.
pub(crate) const DEFAULT_LOG_DIR: &str = "/var/log";
/// A listing is truncated after this many entries.
const ENTRIES_MAX: usize = 10_000;
const CHUNK_BYTES: u64 = 64 * 1024;

#[derive(Debug)]
enum NodeLogContent {
    Directory(DirectoryListing),
    /// Limited to the file's size when it was opened, so that the response ends even if the file keeps growing.
    File(Take<File>),
}

#[derive(Debug, Default)]
struct DirectoryListing {
    /// Sorted. The names of directories end with a slash.
    names: Vec<String>,
    is_truncated: bool,
}

/// Serves a request for `/logs`. `root` is `None` on a hollow (simulated) node, which has no host of its own and shows
/// an empty directory. `journal` is `None` unless node log queries are enabled.
pub(crate) async fn serve(
    env: &Env,
    root: Option<PathBuf>,
    journal: Option<&Journal>,
    path: &NodeLogPath,
    query: &Query,
) -> Result<KubeletResponse, KubeletApiError> {
    if !LogQuery::is_requested(query) {
        return serve_path(env, root, path).await;
    }
    // Ignoring the parameters would return lines that the client did not ask for.
    let disabled = "node log queries are disabled; start the node with --enable-system-log-query, or request a \
                    whole file as /logs/PATH";
    let journal = journal.ok_or_else(|| KubeletApiError::BadRequest(disabled.to_owned()))?;
    match LogQuery::parse(query)? {
        LogQuery::File(path) => serve_path(env, root, &path).await,
        LogQuery::Services { names, filter } => {
            serve_services(env, root, journal, names, &filter).await
        }
    }
}

async fn serve_path(
    env: &Env,
    root: Option<PathBuf>,
    path: &NodeLogPath,
) -> Result<KubeletResponse, KubeletApiError> {
    let relative: PathBuf = path.segments.iter().collect();
    let opened = env.blocking(async move { open(root.as_deref(), &relative, ENTRIES_MAX) }).await;
    Ok(match opened.ok_or_else(stopping_error)?? {
        NodeLogContent::Directory(listing) => reply::html(render(path, &listing)),
        NodeLogContent::File(file) => reply::log(stream_file(env.clone(), file)),
    })
}

fn stopping_error() -> KubeletApiError {
    KubeletApiError::Failed("the node is shutting down".to_owned())
}

/// Serves the journal of the services that have one, and then the log files of the others. As in the kubelet, a service
/// without a log gets a line of text and does not fail the request.
async fn serve_services(
    env: &Env,
    root: Option<PathBuf>,
    journal: &Journal,
    names: Vec<String>,
    filter: &JournalFilter,
) -> Result<KubeletResponse, KubeletApiError> {
    let (entries, others) = match root {
        Some(_) => journal.read(env, names, filter).await?,
        None => (stream::empty().boxed(), names),
    };
    let mut parts = vec![entries];
    for name in others {
        if *filter != JournalFilter::default() {
            parts.push(note(&format!(
                "options present and query resolved to log files for [{name}]\ntry without specifying options"
            )));
            continue;
        }
        let (root, service) = (root.clone(), name.clone());
        let opened = env.blocking(async move { open_service_log(root.as_deref(), &service) }).await;
        parts.push(match opened.ok_or_else(stopping_error)? {
            Ok(Some(file)) => stream_file(env.clone(), file).boxed(),
            Ok(None) => note(&format!("log not found for {name}")),
            Err(error) => note(&format!("error getting log for {name}: {error}")),
        });
    }
    Ok(reply::log(stream::iter(parts).flatten()))
}

fn note(text: &str) -> BoxStream<'static, Bytes> {
    stream::iter([Bytes::from(format!("\n{text}\n"))]).boxed()
}

fn open_service_log(
    root: Option<&Path>,
    name: &str,
) -> Result<Option<Take<File>>, KubeletApiError> {
    for path in [name.to_owned(), format!("{name}.log"), format!("{name}/{name}.log")] {
        match open(root, Path::new(&path), 0) {
            Ok(NodeLogContent::File(file)) => return Ok(Some(file)),
            Ok(NodeLogContent::Directory(_)) | Err(KubeletApiError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

fn open(
    root: Option<&Path>,
    path: &Path,
    entries_max: usize,
) -> Result<NodeLogContent, KubeletApiError> {
    let opened = match root {
        Some(root) => open_beneath(root, path, entries_max),
        None if path.as_os_str().is_empty() => {
            Ok(Some(NodeLogContent::Directory(DirectoryListing::default())))
        }
        None => Err(Errno::ENOENT.into()),
    };
    let forbidden = |reason: &str| KubeletApiError::Forbidden(format!("{path:?} {reason}"));
    let entry = opened.map_err(|error| match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ENOENT | Errno::ENOTDIR | Errno::ENAMETOOLONG) => {
            KubeletApiError::NotFound(format!("{path:?} not found in the node's log directory"))
        }
        Some(Errno::EXDEV | Errno::ELOOP) => {
            forbidden("has a symlink that is absolute, loops or leaves the node's log directory")
        }
        Some(Errno::EACCES) => forbidden("is not readable by kactor"),
        _ => KubeletApiError::Failed(format!("failed to open {path:?}: {error}")),
    })?;
    entry.ok_or_else(|| forbidden("is not a regular file or a directory"))
}

/// Returns `None` for a FIFO, socket or device, without opening it.
fn open_beneath(
    root: &Path,
    path: &Path,
    entries_max: usize,
) -> io::Result<Option<NodeLogContent>> {
    let entry_fd = ConfinedDir::open(root)?.find(path)?;
    // This path refers to the opened entry, even if its name has been replaced since.
    let fd_path = proc_fd_path(&entry_fd);
    let metadata = fs::metadata(&fd_path)?;
    Ok(if metadata.is_dir() {
        Some(NodeLogContent::Directory(list(&fd_path, entries_max)?))
    } else if metadata.is_file() {
        Some(NodeLogContent::File(File::open(&fd_path)?.take(metadata.len())))
    } else {
        None
    })
}

fn list(dir: &Path, entries_max: usize) -> io::Result<DirectoryListing> {
    let mut entries = fs::read_dir(dir)?;
    let mut names = Vec::new();
    for entry in entries.by_ref().take(entries_max) {
        let entry = entry?;
        let slash = if entry.file_type().is_ok_and(|it| it.is_dir()) { "/" } else { "" };
        names.push(format!("{}{slash}", entry.file_name().to_string_lossy()));
    }
    names.sort();
    Ok(DirectoryListing { names, is_truncated: entries.next().is_some() })
}

/// Links are relative, so that they also work below `nodes/NAME/proxy`.
fn render(path: &NodeLogPath, listing: &DirectoryListing) -> String {
    let base = match path.has_trailing_slash {
        true => String::new(),
        false => percent_encode(path.segments.last().map_or("logs", String::as_str)) + "/",
    };
    let mut page = String::from("<!doctype html>\n<pre>\n");
    for name in &listing.names {
        let (link, text) = (percent_encode(name), escape_html(name));
        page.push_str(&format!("<a href=\"{base}{link}\">{text}</a>\n"));
    }
    if listing.is_truncated {
        page.push_str(&format!("(truncated after {} entries)\n", listing.names.len()));
    }
    page + "</pre>\n"
}

/// Also encodes colons, so that a name cannot become a URL scheme.
fn percent_encode(name: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// Also escapes control characters, because `kubectl get --raw` prints the page to a terminal.
fn escape_html(name: &str) -> String {
    let mut escaped = String::new();
    for ch in name.chars() {
        match ch.is_control() || "<>&\"'".contains(ch) {
            true => escaped.push_str(&format!("&#{};", u32::from(ch))),
            false => escaped.push(ch),
        }
    }
    escaped
}

/// Reads the next chunk only when the client has taken the previous one. A read error becomes the last line, because
/// the status code has already been sent.
fn stream_file(env: Env, file: Take<File>) -> impl Stream<Item = Bytes> + Send + 'static {
    stream::unfold((env, Some(file)), |(env, file)| async move {
        let mut file = file?;
        let read = async move { (read_chunk(&mut file), file) };
        let (chunk, file) = env.blocking(read).await?;
        match chunk {
            Ok(chunk) if chunk.is_empty() => None,
            Ok(chunk) => Some((chunk, (env, Some(file)))),
            Err(error) => {
                let line = format!("\nfailed to read the file: {}\n", ErrorChain(&error));
                Some((Bytes::from(line), (env, None)))
            }
        }
    })
}

fn read_chunk(file: &mut Take<File>) -> io::Result<Bytes> {
    let mut chunk = Vec::new();
    Read::take(file, CHUNK_BYTES).read_to_end(&mut chunk)?;
    Ok(chunk.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::symlink;

    use nix::sys::stat::Mode;

    use super::*;

    /// The names in a directory, the content of a file, or the status code of the error.
    fn get(root: Option<&Path>, path: &str) -> String {
        match open(root, Path::new(path), ENTRIES_MAX) {
            Ok(NodeLogContent::Directory(listing)) => listing.names.join(" "),
            Ok(NodeLogContent::File(file)) => io::read_to_string(file).unwrap(),
            Err(error) => error.code().as_str().to_owned(),
        }
    }

    #[test]
    fn serves_only_directories_and_regular_files_beneath_the_root() {
        let temp = tempfile::tempdir().unwrap();
        let (root, outside) = (temp.path().join("log"), temp.path().join("outside"));
        fs::create_dir_all(root.join("pods")).unwrap();
        fs::write(root.join("pods/0.log"), "line").unwrap();
        fs::write(&outside, "not a log").unwrap();
        symlink("../pods/0.log", root.join("pods/link")).unwrap();
        symlink(&outside, root.join("absolute")).unwrap();
        symlink("..", root.join("up")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        nix::unistd::mkfifo(&root.join("fifo"), Mode::S_IRWXU).unwrap();
        for (path, expected) in [
            ("", "absolute fifo loop pods/ up"),
            ("pods", "0.log link"),
            ("pods/0.log", "line"),
            ("pods/link", "line"),
            ("missing", "404"),
            ("pods/0.log/below", "404"),
            ("../outside", "403"),
            ("absolute", "403"),
            ("up", "403"),
            ("up/outside", "403"),
            ("loop", "403"),
            ("fifo", "403"),
        ] {
            assert_eq!(get(Some(&root), path), expected, "{path}");
        }
        assert_eq!([get(None, ""), get(None, "pods")], ["", "404"], "a hollow node");

        for (entries_max, is_truncated) in [(4, true), (5, false)] {
            let listing = list(&root, entries_max).unwrap();
            assert_eq!((listing.names.len(), listing.is_truncated), (entries_max, is_truncated));
        }
    }

    #[test]
    fn file_is_read_in_chunks_up_to_its_size_when_opened() {
        let temp = tempfile::tempdir().unwrap();
        let mut writer = File::create(temp.path().join("a")).unwrap();
        writer.write_all(&vec![b'x'; CHUNK_BYTES as usize + 1]).unwrap();
        let Ok(NodeLogContent::File(mut file)) = open(Some(temp.path()), Path::new("a"), 0) else {
            panic!("expected a file");
        };
        writer.write_all(b"appended later").unwrap();
        let lengths = [(); 3].map(|()| read_chunk(&mut file).unwrap().len());
        assert_eq!(lengths, [CHUNK_BYTES as usize, 1, 0]);
    }

    #[test]
    fn listing_escapes_names_and_has_relative_links() {
        for (dir, has_trailing_slash, name, expected) in [
            (None, true, "pods/", r#"<a href="pods/">pods/</a>"#),
            (None, false, "a.log", r#"<a href="logs/a.log">a.log</a>"#),
            (Some("a\"b"), false, "c", r#"<a href="a%22b/c">c</a>"#),
            (None, true, "data:x", r#"<a href="data%3Ax">data:x</a>"#),
            (None, true, "\"><b>", r#"<a href="%22%3E%3Cb%3E">&#34;&#62;&#60;b&#62;</a>"#),
            (None, true, "\x1b&é", r#"<a href="%1B%26%C3%A9">&#27;&#38;é</a>"#),
        ] {
            let segments = dir.into_iter().map(str::to_owned).collect();
            let listing = DirectoryListing { names: vec![name.to_owned()], is_truncated: true };
            assert_eq!(
                render(&NodeLogPath { segments, has_trailing_slash }, &listing),
                format!(
                    "<!doctype html>\n<pre>\n{expected}\n(truncated after 1 entries)\n</pre>\n"
                )
            );
        }
    }

    #[test]
    fn finds_log_file_of_service_only_beneath_the_root() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("log");
        fs::create_dir_all(root.join("c")).unwrap();
        for path in ["a", "a.log", "b.log", "c/c.log", "../outside"] {
            fs::write(root.join(path), path).unwrap();
        }
        symlink("../outside", root.join("link.log")).unwrap();
        for (name, expected) in [
            ("a", "a"),
            ("b", "b.log"),
            ("c", "c/c.log"),
            ("d", ""),
            ("link", "403"),
            ("..", "403"),
        ] {
            let actual = match open_service_log(Some(&root), name) {
                Ok(file) => file.map(|it| io::read_to_string(it).unwrap()).unwrap_or_default(),
                Err(error) => error.code().as_str().to_owned(),
            };
            assert_eq!(actual, expected, "{name}");
        }
    }
}
