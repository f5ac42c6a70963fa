//! One tab of a headless Chromium, driven by the DevTools protocol over two pipes.
//!
//! Invariants: it reaches no host but this machine; dropping it ends its processes. Must not know
//! the console.

use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;
use tristream_blackbox::clusters::admin;

use super::LIMIT;

const FLAGS: &str = "--headless --remote-debugging-pipe --window-size=1440,1000 --disable-gpu \
                     --disable-quic --no-first-run --disable-background-networking --disable-sync \
                     --disable-component-update --disable-dev-shm-usage --no-proxy-server";

pub(super) struct Browser {
    process: Child,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
    session: Option<Value>,
    calls: u64,
    /// Exceptions, failed requests, and whatever else its log has as an error.
    pub(super) errors: Vec<String>,
    _profile: tempfile::TempDir,
}

impl Browser {
    fn find() -> Option<PathBuf> {
        let path = std::env::var_os("PATH")?;
        let names = ["chromium", "chromium-browser", "google-chrome"];
        let mut all = std::env::split_paths(&path).flat_map(|dir| names.map(|name| dir.join(name)));
        all.find(|program| program.is_file())
    }

    pub(super) async fn start() -> anyhow::Result<Browser> {
        let program = Browser::find().context("there is no chromium on PATH")?;
        let profile = tempfile::tempdir()?;
        let log = profile.path().join("stderr");
        // Chromium expects the pipes as descriptors 3 and 4.
        let mut process = Command::new("sh")
            .args(["-c", r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >&2"#])
            .arg(program)
            .args(FLAGS.split_whitespace())
            .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .args(geteuid().is_root().then_some("--no-sandbox"))
            .arg("about:blank")
            .env("TMPDIR", profile.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?)
            .process_group(0)
            .spawn()?;

        let to = process.stdin.take().context("no pipe")?;
        let from = BufReader::new(process.stdout.take().context("no pipe")?);
        let mut browser = Browser {
            process,
            to,
            from,
            session: None,
            calls: 0,
            errors: vec![],
            _profile: profile,
        };

        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" })).await;
        let tab = tab.with_context(|| std::fs::read_to_string(log).unwrap_or_default())?;
        let tab = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session =
            Some(browser.call("Target.attachToTarget", tab).await?["sessionId"].take());
        for method in ["Runtime.enable", "Log.enable"] {
            browser.call(method, json!({})).await?;
        }
        Ok(browser)
    }

    pub(super) async fn open(&mut self, url: &str) -> anyhow::Result<()> {
        self.call("Page.navigate", json!({ "url": url })).await.map(drop)
    }

    /// Fails the requests whose URLs match these patterns, and no others.
    pub(super) async fn block(&mut self, patterns: &[&str]) -> anyhow::Result<()> {
        self.call("Network.enable", json!({})).await?;
        self.call("Network.setBlockedURLs", json!({ "urls": patterns })).await.map(drop)
    }

    /// The value of an expression in JavaScript.
    pub(super) async fn value(&mut self, expression: &str) -> anyhow::Result<Value> {
        let input =
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut output = self.call("Runtime.evaluate", input).await?;
        ensure!(output["exceptionDetails"].is_null(), "{}", output["result"]["description"]);
        Ok(output["result"]["value"].take())
    }

    /// Waits until an element can be seen, and `condition` holds for `it`.
    pub(super) async fn wait(&mut self, selector: &str, condition: &str) -> anyhow::Result<()> {
        let element = format!("document.querySelector({})", json!(selector));
        let expression = format!("(it => it.checkVisibility() && ({condition}))({element})");
        let holds = async || Ok((self.value(&expression).await? == true).then_some(()));
        if let Err(error) = admin::wait(&format!("{selector}: {condition}"), LIMIT, holds).await {
            let page = self.value("document.body.innerText").await?;
            bail!("{error}\npage: {page}\nlog: {:?}", self.errors);
        }
        Ok(())
    }

    pub(super) async fn sees(&mut self, selector: &str, text: &str) -> anyhow::Result<()> {
        self.wait(selector, &format!("it.textContent.includes({})", json!(text))).await
    }

    /// The text of an element at this moment.
    pub(super) async fn text(&mut self, selector: &str) -> anyhow::Result<String> {
        let text = format!("document.querySelector({}).textContent", json!(selector));
        Ok(self.value(&text).await?.as_str().context("no text")?.to_owned())
    }

    /// Clicks once the element takes clicks, and nothing covers it. In one step, because the page
    /// moves.
    pub(super) async fn click(&mut self, selector: &str) -> anyhow::Result<()> {
        let click = "it.scrollIntoView({ block: 'center' }), (({ x, y, width, height }) =>
            it.contains(document.elementFromPoint(x + width / 2, y + height / 2)))(it.getBoundingClientRect())
            && !it.disabled && !it.ariaDisabled && !it.form?.ariaBusy && (it.click(), true)";
        self.wait(selector, click).await
    }

    /// Clicks a button that asks first, and agrees.
    pub(super) async fn confirm(&mut self, selector: &str) -> anyhow::Result<()> {
        self.click(selector).await?;
        self.click("#confirm [name=go]").await
    }

    /// Moves the pointer to the middle of the element that an expression gives, and returns that
    /// place.
    pub(super) async fn point_at(&mut self, element: &str) -> anyhow::Result<[f64; 2]> {
        let middle = format!(
            "({element}).scrollIntoView({{ block: 'nearest' }}), (({{ x, y, width, height }}) =>
                [x + width / 2, y + height / 2])(({element}).getBoundingClientRect())"
        );
        let [x, y] = serde_json::from_value(self.value(&middle).await?)?;
        let event = json!({ "type": "mouseMoved", "x": x, "y": y });
        self.call("Input.dispatchMouseEvent", event).await?;
        Ok([x, y])
    }

    /// Presses the mouse's button. `count` is 2 for the second half of a double click.
    pub(super) async fn press_at(&mut self, [x, y]: [f64; 2], count: u32) -> anyhow::Result<()> {
        for kind in ["mousePressed", "mouseReleased"] {
            let event =
                json!({"type": kind, "x": x, "y": y, "button": "left", "clickCount": count});
            self.call("Input.dispatchMouseEvent", event).await?;
        }
        Ok(())
    }

    /// Lets the page take two more looks, so that whatever it was about to show is there.
    pub(super) async fn settle(&mut self) -> anyhow::Result<()> {
        let looks =
            "performance.getEntriesByType('resource').filter(it => /api.cluster/.test(it.name))";
        self.value("performance.clearResourceTimings()").await?;
        self.wait("body", &format!("{looks}.length > 2")).await
    }

    /// Types over the text of a field.
    pub(super) async fn write(&mut self, selector: &str, text: &str) -> anyhow::Result<()> {
        self.wait(selector, "it.focus(), it.select(), true").await?;
        self.call("Input.insertText", json!({ "text": text })).await.map(drop)
    }

    /// Chooses an option of a `select`.
    pub(super) async fn select(&mut self, selector: &str, value: &str) -> anyhow::Result<()> {
        let event = "new Event('input', { bubbles: true })";
        self.wait(selector, &format!("it.value = {}, it.dispatchEvent({event})", json!(value)))
            .await
    }

    pub(super) async fn press_enter(&mut self) -> anyhow::Result<()> {
        for kind in ["keyDown", "keyUp"] {
            let key =
                json!({"type": kind, "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"});
            self.call("Input.dispatchKeyEvent", key).await?;
        }
        Ok(())
    }

    /// Gives the page a screen of this size. A narrow one is that of a phone.
    pub(super) async fn resize(&mut self, width: u32, height: u32) -> anyhow::Result<()> {
        let is_phone = width < 1_000;
        let screen =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone});
        self.call("Emulation.setDeviceMetricsOverride", screen).await.map(drop)
    }

    async fn call(&mut self, method: &str, params: Value) -> anyhow::Result<Value> {
        self.calls += 1;
        let mut call = json!({ "id": self.calls, "method": method, "params": params });
        if let Some(session) = &self.session {
            call["sessionId"] = session.clone();
        }
        self.to.write_all(format!("{call}\0").as_bytes()).await?;
        loop {
            let mut bytes = vec![];
            let read = timeout(LIMIT, self.from.read_until(0, &mut bytes)).await;
            read.with_context(|| format!("Chromium does not answer {method}"))??;
            bytes.pop().context("Chromium has ended")?;
            let mut message: Value = serde_json::from_slice(&bytes)?;
            if message["id"] == self.calls {
                ensure!(message["error"].is_null(), "{method}: {}", message["error"]);
                return Ok(message["result"].take());
            }
            let event = &message["params"];
            let is_error = event["entry"]["level"] == "error" || event["type"] == "error";
            if is_error || message["method"] == "Runtime.exceptionThrown" {
                self.errors.push(event.to_string());
            }
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(group) = self.process.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
