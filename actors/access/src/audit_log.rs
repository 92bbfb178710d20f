//! Audit backends for `up --audit-policy`: JSON lines in a size-rotated file or on standard output, and a webhook.
//!
//! A request puts its line into a bounded queue and does not wait. Events that do not fit in the queue or cannot be
//! written are counted and reported in kactor's own log.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow};
use kactor_api::audit::{AuditBatchConfig, AuditPolicy, AuditWebhook};
use kactor_api::{AuditRecord, AuditSink, WebhookEndpoint};
use kactor_apiserver::EgressClient;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor, durable};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use kactor_text::text_file;
use kactor_text::yaml_source::YamlSource;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use super::authentication;

const PUMP: TaskSpec = TaskSpec::new("audit-log", Executor::Control, "writes the audit log");
const STANDARD_OUTPUT: &str = "-";
/// The file is rotated before it exceeds this size; `OLD_FILES_MAX` rotated files are retained.
const FILE_BYTES_MAX: u64 = 100 << 20;
const OLD_FILES_MAX: u32 = 10;
/// Limits of the write queue.
const QUEUED_LINES_MAX: usize = 10_000;
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Lines are batched into writes of about this size.
const BATCH_BYTES: usize = 1 << 20;
/// How long to wait for queued lines at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The audit policy file and the backends for events.
#[derive(Debug, Clone)]
pub struct AuditConfig {
    pub policy: PathBuf,
    pub log: Option<PathBuf>,
    /// The webhook's kubeconfig and its batching options.
    pub webhook: Option<(PathBuf, AuditBatchConfig)>,
}

impl AuditConfig {
    /// Validates the policy and the webhook's kubeconfig without creating anything.
    pub fn validate(&self) -> anyhow::Result<()> {
        read_policy(&self.policy)?;
        self.webhook().map(drop)
    }

    fn webhook(&self) -> anyhow::Result<Option<(WebhookEndpoint, AuditBatchConfig)>> {
        let Some((file, batching)) = &self.webhook else { return Ok(None) };
        let endpoint = authentication::read_webhook_kubeconfig(file);
        let endpoint = endpoint.map_err(|error| anyhow!("--audit-webhook-config-file: {error}"))?;
        Ok(Some((endpoint, *batching)))
    }
}

/// Reads the audit policy. An error names the file, the line and the cause.
fn read_policy(file: &Path) -> anyhow::Result<AuditPolicy> {
    let text = text_file::read(file).map_err(|error| anyhow!("--audit-policy: {error}"))?;
    AuditPolicy::parse(&text).map_err(|error| {
        anyhow!("--audit-policy: {}", YamlSource::new(file, &text).annotate(&error))
    })
}

pub struct AuditLog {
    policy: AuditPolicy,
    writer: Option<LogWriter>,
    webhook: Option<AuditWebhook>,
}

/// The sending side of the queue to the log file.
struct LogWriter {
    sender: mpsc::Sender<Vec<u8>>,
    queue: Arc<QueueStats>,
}

#[derive(Default)]
struct QueueStats {
    bytes: AtomicUsize,
    dropped: AtomicU64,
}

impl AuditLog {
    pub fn start(env: &Env, config: &AuditConfig) -> anyhow::Result<Self> {
        let (policy, webhook) = (read_policy(&config.policy)?, config.webhook()?);
        let writer = config.log.as_deref().map(|it| LogWriter::start(env, it)).transpose()?;
        let webhook = webhook.map(|(endpoint, batching)| {
            AuditWebhook::start(env, Arc::new(EgressClient::new(env)), endpoint, batching)
        });
        Ok(Self { policy, writer, webhook })
    }

    /// Waits a limited time for the recorded events to be written and sent.
    pub async fn flush(&self, env: &Env) {
        if let Some(writer) = &self.writer {
            writer.flush(env).await;
        }
        if let Some(webhook) = &self.webhook {
            webhook.finish(env).await;
        }
    }
}

impl AuditSink for AuditLog {
    fn record(&self, record: &AuditRecord<'_>) {
        let Some(event) = self.policy.event(record) else { return };
        let event = event.to_string().into_bytes();
        if let Some(webhook) = &self.webhook {
            webhook.send(event.clone());
        }
        if let Some(writer) = &self.writer {
            writer.enqueue(event);
        }
    }
}

impl LogWriter {
    fn start(env: &Env, log: &Path) -> anyhow::Result<Self> {
        let opened = match log.as_os_str() == STANDARD_OUTPUT {
            true => LogOutput::stdout(),
            false => LogOutput::file(log, FILE_BYTES_MAX),
        };
        let mut output = opened.with_context(|| format!("--audit-log {}", log.display()))?;
        let (sender, mut receiver) = mpsc::channel(QUEUED_LINES_MAX);
        let queue = Arc::new(QueueStats::default());
        let stats = queue.clone();
        // The batch outlives a panic: an event had better be written twice than lost.
        let mut batch = Vec::new();
        env.start_pump(PUMP, async move || {
            write_lines(&mut output, &mut receiver, &mut batch, &stats).await;
        });
        Ok(Self { sender, queue })
    }

    fn enqueue(&self, mut line: Vec<u8>) {
        line.push(b'\n');
        let len = line.len();
        let queued = self.queue.bytes.fetch_add(len, Ordering::Relaxed) + len;
        if queued > QUEUED_BYTES_MAX || self.sender.try_send(line).is_err() {
            self.queue.bytes.fetch_sub(len, Ordering::Relaxed);
            self.queue.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn flush(&self, env: &Env) {
        let deadline = env.monotonic() + FLUSH_TIMEOUT;
        while self.queue.bytes.load(Ordering::Relaxed) > 0 && env.monotonic() < deadline {
            env.sleep(POLL_INTERVAL).await;
        }
    }
}

async fn write_lines(
    output: &mut LogOutput,
    lines: &mut mpsc::Receiver<Vec<u8>>,
    batch: &mut Vec<u8>,
    queue: &QueueStats,
) {
    loop {
        report::show("queuedBytes", queue.bytes.load(Ordering::Relaxed));
        if batch.is_empty() {
            let Some(line) = lines.recv().await else { return };
            *batch = line;
        }
        while batch.len() < BATCH_BYTES
            && let Ok(line) = lines.try_recv()
        {
            batch.extend(line);
        }
        let written = output.append(batch).await;
        let batch = std::mem::take(batch);
        queue.bytes.fetch_sub(batch.len(), Ordering::Relaxed);
        match written {
            Ok(()) => report::success(),
            Err(error) => {
                let n_lines = batch.iter().filter(|it| **it == b'\n').count();
                queue.dropped.fetch_add(n_lines as u64, Ordering::Relaxed);
                let cause = ErrorChain(&error);
                report::failure(format_args!(
                    "failed to write the audit log; events are being dropped: {cause}"
                ));
                continue;
            }
        }
        let dropped = queue.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::error!(dropped, "audit events were dropped");
            report::error("audit events were dropped", dropped);
        }
    }
}

/// The file or stream that lines are appended to.
struct LogOutput {
    file: File,
    /// `None` for standard output, which is never rotated.
    rotation: Option<Rotation>,
    /// Whether the last write may have left a partial line.
    has_partial_line: bool,
}

struct Rotation {
    path: PathBuf,
    len: u64,
    len_max: u64,
}

impl LogOutput {
    fn stdout() -> io::Result<Self> {
        let fd = std::io::stdout().as_fd().try_clone_to_owned()?;
        Ok(Self { file: File::from_std(fd.into()), rotation: None, has_partial_line: false })
    }

    fn file(path: &Path, len_max: u64) -> io::Result<Self> {
        if let Some(dir) = path.parent().filter(|it| !it.as_os_str().is_empty()) {
            std::fs::create_dir_all(dir)?;
        }
        let file = open(path)?;
        let rotation = Rotation { path: path.to_owned(), len: file.metadata()?.len(), len_max };
        Ok(Self { file: File::from_std(file), rotation: Some(rotation), has_partial_line: false })
    }

    async fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        if let Some(it) = &mut self.rotation
            && it.len > 0
            && it.len + lines.len() as u64 > it.len_max
        {
            it.rotate()?;
            self.file = File::from_std(open(&it.path)?);
            it.len = 0;
        }
        if std::mem::replace(&mut self.has_partial_line, true) {
            self.file.write_all(b"\n").await?;
        }
        self.file.write_all(lines).await?;
        self.file.flush().await?;
        self.has_partial_line = false;
        if let Some(it) = &mut self.rotation {
            it.len += lines.len() as u64;
        }
        Ok(())
    }
}

impl Rotation {
    /// Renames `audit.log` to `audit.log.1`, `audit.log.1` to `audit.log.2` and so on, overwriting the oldest.
    fn rotate(&self) -> io::Result<()> {
        let rotated_path = |index: u32| {
            let mut name = OsString::from(&self.path);
            name.push(format!(".{index}"));
            PathBuf::from(name)
        };
        for index in (1..OLD_FILES_MAX).rev() {
            match durable::rename_disposable(&rotated_path(index), &rotated_path(index + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        durable::rename_disposable(&self.path, &rotated_path(1))
    }
}

/// Uses mode 0600, because events name users and may contain their objects.
fn open(path: &Path) -> io::Result<std::fs::File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use kactor_api::{Caller, User};
    use kactor_json::Value;
    use kactor_protocol::{Timestamp, TraceId};
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn flush_writes_events_selected_by_policy() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("new/audit.log");
        let config = AuditConfig {
            policy: temp.path().join("p.yaml"),
            log: Some(path.clone()),
            webhook: None,
        };
        let error = read_policy(&config.policy).unwrap_err().to_string();
        assert!(error.starts_with("--audit-policy") && error.contains("p.yaml"), "{error}");
        let rules = "rules: [{level: None, users: [bob]}, {level: Metadata}]";
        let text = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{rules}\n");
        std::fs::write(&config.policy, text).unwrap();

        let runtime = HostRuntime::start();
        let log = AuditLog::start(runtime.env(), &config).unwrap();
        for name in ["bob", "jane", "joe"] {
            let caller = Caller::internal(User::authenticated(name, &[]), "test", TraceId(7));
            log.record(&AuditRecord::received(Timestamp::EPOCH, &caller, "get", None));
        }
        runtime.block_on(log.flush(runtime.env())).unwrap();
        let written = std::fs::read_to_string(&path).unwrap();
        let events = written.lines().map(|it| serde_json::from_str::<Value>(it).unwrap());
        let users: Vec<Value> = events.map(|it| it["user"]["username"].clone()).collect();
        assert_eq!(users, ["jane", "joe"]);
    }

    #[test]
    fn rotates_full_files_and_drops_oldest() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("audit.log");
        let mut output = LogOutput::file(&path, 10).unwrap();
        let runtime = HostRuntime::start();
        let written = runtime.block_on(async move {
            for index in 0..15 {
                output.append(format!("line {index:02}\n").as_bytes()).await?;
            }
            io::Result::Ok(())
        });
        written.unwrap().unwrap();
        for (name, expected) in [
            ("audit.log", Some("line 14\n")),
            ("audit.log.1", Some("line 13\n")),
            ("audit.log.10", Some("line 04\n")),
            ("audit.log.11", None),
        ] {
            let actual = std::fs::read_to_string(temp.path().join(name)).ok();
            assert_eq!(actual.as_deref(), expected, "{name}");
        }
    }
}
