//! Drives one tab of a headless Chromium through the DevTools protocol, over a pair of pipes.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use kactor_tests::harness::{skip, wait_until};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);
/// Chromium reads commands from descriptor 3 and writes to descriptor 4. DNS resolution is disabled.
const START: &str = r#"exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run \
    --disable-background-networking --disable-component-update --disable-extensions --disable-breakpad \
    --no-proxy-server --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' --ignore-certificate-errors \
    --window-size=1280,800 --remote-debugging-pipe --user-data-dir="$HOME" about:blank 3<&0 4>&1 </dev/null >&2"#;

/// Moves this thread and its future children into a network namespace. Chromium aborts its requests whenever the host's
/// IP addresses change, and container tests that run in parallel change them. An unprivileged user cannot create the
/// namespace, but does not need it, because container tests need root too.
///
/// Marks the test as skipped and returns false if `ip` is needed and not installed.
pub fn isolate_network() -> bool {
    if unshare(CloneFlags::CLONE_NEWNET).is_ok() {
        let Ok(status) = Command::new("ip").args(["link", "set", "lo", "up"]).status() else {
            skip("there is no ip in PATH");
            return false;
        };
        assert!(status.success(), "failed to bring up the loopback interface");
    }
    true
}

pub struct Browser {
    child: Child,
    messages: Receiver<Value>,
    session: Option<Value>,
    last_id: u64,
    /// Exceptions, console errors and violations of the content security policy.
    pub errors: Vec<String>,
}

impl Browser {
    /// Marks the test as skipped and returns `None` if Chromium is not installed.
    pub fn start(dir: &Path) -> Option<Self> {
        if Command::new("chromium").arg("--version").output().is_err() {
            skip("there is no chromium in PATH");
            return None;
        }
        let mut command = Command::new("sh");
        command.args(["-c", START]).env("HOME", dir.join("chromium")).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, messages) = sync_channel(1024);
        #[expect(clippy::disallowed_methods, reason = "the test runs outside the cluster")]
        std::thread::spawn(move || {
            let mut frames = output.split(0).map_while(Result::ok);
            frames.all(|it| sender.send(serde_json::from_slice(&it).unwrap_or_default()).is_ok())
        });
        let mut browser = Self { child, messages, session: None, last_id: 0, errors: Vec::new() };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", attach)["sessionId"].clone());
        browser.call("Log.enable", json!({}));
        browser.call("Runtime.enable", json!({}));
        Some(browser)
    }

    /// Returns the command's result, or null if it failed.
    pub fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = &self.session {
            command["sessionId"] = session.clone();
        }
        self.child.stdin.as_mut().unwrap().write_all(format!("{command}\0").as_bytes()).unwrap();
        loop {
            let message = self.messages.recv_timeout(RESPONSE_TIMEOUT);
            let message = message.unwrap_or_else(|it| panic!("no response to {method}: {it}"));
            let params = &message["params"];
            if message["id"] == self.last_id {
                return message["result"].clone();
            } else if message["method"] == "Runtime.exceptionThrown"
                || params["type"] == "error"
                || params["entry"]["source"] == "security"
            {
                self.errors.push(params.to_string());
            }
        }
    }

    pub fn evaluate(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true });
        self.call("Runtime.evaluate", params)["result"]["value"].clone()
    }

    #[track_caller]
    pub fn wait_for(&mut self, expected: &[&str]) {
        wait_until(&format!("the page shows {expected:?}"), || {
            let text = self.evaluate("document.body.innerText");
            let text = text.as_str().unwrap_or_default();
            match expected.iter().all(|it| text.contains(it)) {
                true => Ok(()),
                false => Err(format!("{text}\nerrors: {:#?}", self.errors)),
            }
        });
    }

    /// Loads a new document.
    #[track_caller]
    pub fn open(&mut self, url: &str, expected: &[&str]) {
        self.call("Page.navigate", json!({ "url": "about:blank" }));
        self.call("Page.navigate", json!({ "url": url }));
        self.wait_for(expected);
    }

    /// Navigates to a client-side route without reloading the page.
    #[track_caller]
    pub fn show(&mut self, route: &str, expected: &[&str]) {
        self.evaluate(&format!("location.hash = '#/{route}'"));
        self.wait_for(expected);
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
        let _ = self.child.wait();
    }
}
