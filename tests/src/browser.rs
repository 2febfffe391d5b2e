use std::{
    env,
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use rustix::process::geteuid;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ReservedCore;

/// A tab of a headless Chromium, controlled with the Chrome DevTools Protocol (CDP).
///
/// CDP uses two pipes instead of a port. Chromium expects them as file descriptors 3 and 4.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    to: File,
    from: BufReader<File>,
    session: Value,
    last_id: u64,
    /// The CDP events since the start.
    events: Vec<Value>,
    accepts_dialogs: bool,
    _folder: TempDir,
    _core: ReservedCore,
}

impl Browser {
    /// Starts the binary named by `QUORATE_CHROMIUM`, or `chromium` by default. Returns `None` if
    /// it is not installed. The browser holds a [`ReservedCore`].
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start() -> Option<Self> {
        let program =
            env::var_os("QUORATE_CHROMIUM").map_or_else(|| "chromium".into(), PathBuf::from);
        let found = Command::new(&program).arg("--version").stdin(Stdio::null()).output();
        found.ok().filter(|output| output.status.success())?;
        let core = ReservedCore::wait();
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        let [to, from] = ["to", "from"].map(|name| folder.path().join(name));
        for pipe in [&to, &from] {
            crate::make_fifo(pipe);
        }
        let mut command = Command::new("sh");
        command.args(["-c", r#"to=$1 from=$2; shift 2; exec "$@" 3<"$to" 4>"$from""#, "sh"]);
        command.args([&to, &from]).arg(program).args([
            "--headless",
            "--remote-debugging-pipe",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
        ]);
        if geteuid().is_root() {
            command.arg("--no-sandbox"); // required for root
        }
        command.arg(format!("--user-data-dir={}", folder.path().join("profile").display()));
        let log = File::create(folder.path().join("log")).expect("a log file can be created");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let child = child.expect("a shell starts");
        let to = File::options().write(true).open(to).expect("Chromium opens the other end");
        let from = BufReader::new(File::open(from).expect("Chromium opens the other end"));
        let session = Value::Null;
        let events = Vec::new();
        let mut browser = Self {
            child,
            to,
            from,
            session,
            last_id: 0,
            events,
            accepts_dialogs: false,
            _folder: folder,
            _core: core,
        };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", attach)["sessionId"].take();
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        Some(browser)
    }

    /// Calls a CDP method and returns its result.
    ///
    /// # Panics
    /// If Chromium has exited or rejects the call.
    pub fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": params });
        if !self.session.is_null() {
            request["sessionId"] = self.session.clone();
        }
        self.to.write_all(format!("{request}\0").as_bytes()).expect("Chromium runs");
        loop {
            let mut message = Vec::new();
            self.from.read_until(0, &mut message).expect("Chromium runs");
            assert_eq!(message.pop(), Some(0), "Chromium has ended");
            let mut message: Value =
                serde_json::from_slice(&message).expect("CDP messages are JSON");
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{method}: {}", message["error"]);
                return message["result"].take();
            }
            // A dialog blocks the page, and with it the call in progress.
            if message["method"] == "Page.javascriptDialogOpening" {
                let mut answer = json!({
                    "id": 0,
                    "method": "Page.handleJavaScriptDialog",
                    "params": { "accept": self.accepts_dialogs },
                });
                answer["sessionId"] = self.session.clone();
                self.to.write_all(format!("{answer}\0").as_bytes()).expect("Chromium runs");
            }
            self.events.push(message);
        }
    }

    /// Sets whether dialogs such as `confirm` are accepted from now on. Initially they are dismissed.
    pub fn accept_dialogs(&mut self, accepts: bool) {
        self.accepts_dialogs = accepts;
    }

    /// The messages of all dialogs so far.
    #[must_use]
    pub fn dialogs(&self) -> Vec<&str> {
        let opened = self.events.iter().filter(|it| it["method"] == "Page.javascriptDialogOpening");
        opened.filter_map(|event| event["params"]["message"].as_str()).collect()
    }

    /// Presses Enter in the element that has the focus.
    pub fn press_enter(&mut self) {
        for (kind, text) in [("keyDown", "\r"), ("keyUp", "")] {
            let key =
                json!({ "type": kind, "key": "Enter", "windowsVirtualKeyCode": 13, "text": text });
            self.call("Input.dispatchKeyEvent", key);
        }
    }

    /// Presses Tab, which moves the focus to the next control.
    pub fn press_tab(&mut self) {
        for kind in ["keyDown", "keyUp"] {
            let key = json!({ "type": kind, "key": "Tab", "windowsVirtualKeyCode": 9 });
            self.call("Input.dispatchKeyEvent", key);
        }
    }

    /// Types text into the element that has the focus.
    pub fn type_text(&mut self, text: &str) {
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Navigates to `url`.
    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    /// Evaluates a JavaScript expression on the page.
    ///
    /// # Panics
    /// If it throws.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let params =
            json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut result = self.call("Runtime.evaluate", params);
        assert!(result["exceptionDetails"].is_null(), "{expression}: {result}");
        result["result"]["value"].take()
    }

    /// Writes a screenshot of the whole page.
    ///
    /// # Panics
    /// If it cannot be written.
    pub fn screenshot(&mut self, path: &Path) {
        let params = json!({ "format": "png", "captureBeyondViewport": true });
        let screenshot = self.call("Page.captureScreenshot", params);
        let screenshot = screenshot["data"].as_str().expect("CDP returns base64");
        fs::write(path, BASE64_STANDARD.decode(screenshot).expect("CDP returns base64"))
            .expect("the screenshot can be written");
    }

    /// The errors of the page and the URLs that it requested, since the browser was started.
    #[must_use]
    pub fn errors_and_addresses(&self) -> (Vec<String>, Vec<String>) {
        let mut errors = Vec::new();
        let mut addresses = Vec::new();
        for event in &self.events {
            let params = &event["params"];
            match event["method"].as_str().unwrap_or_default() {
                "Runtime.exceptionThrown" => errors.push(params["exceptionDetails"].to_string()),
                "Runtime.consoleAPICalled" if params["type"] == "error" => {
                    errors.push(params.to_string())
                }
                "Log.entryAdded" if params["entry"]["level"] == "error" => {
                    errors.push(params["entry"].to_string());
                }
                "Network.requestWillBeSent" => {
                    let address = params["request"]["url"].as_str().unwrap_or_default();
                    addresses.push(address.to_owned());
                }
                _ => {}
            }
        }
        (errors, addresses)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
