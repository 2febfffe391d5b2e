//! The web console in a browser. `scripts/check/screenshots` shows what it looks like.
//!
//! Starting Chromium is the most expensive step, so each test covers several related flows.

mod access;
mod collections;
mod expiry;
mod keys;
mod overview;
mod redis;

use quorate_tests::{Browser, PATIENCE, eventually_some, skip};
use serde_json::{Value, json};

/// A tab with the console. Elements are named by CSS selectors.
struct Console {
    browser: Browser,
    origin: String,
}

impl Console {
    /// Starts a browser for the node at `origin`. Returns `None` if Chromium is not installed.
    fn start(origin: String) -> Option<Self> {
        let Some(mut browser) = Browser::start() else {
            skip("chromium is not installed; QUORATE_CHROMIUM may have its path");
            return None;
        };
        // Chromium does not know the certificate authority of a cluster with TLS.
        browser.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true }));
        Some(Self { browser, origin })
    }

    fn open(&mut self, path: &str) {
        self.browser.open(&format!("{}{path}", self.origin));
    }

    /// Opens a key, and waits until its changes are watched.
    fn open_key(&mut self, key: &str) {
        self.open(&format!("/ui#/key/{key}"));
        self.wait_for("h1", key);
        self.wait_until_visible("#live .ok");
    }

    /// Evaluates `member` on the first matching element. Returns null if there is none.
    fn get(&mut self, selector: &str, member: &str) -> Value {
        self.browser.evaluate(&format!("document.querySelector({})?.{member}", json!(selector)))
    }

    /// Waits until `holds` accepts the visible text of the element, with white space collapsed.
    fn wait_until(&mut self, selector: &str, what: &str, holds: impl Fn(&str) -> bool) {
        eventually_some(&format!("{selector} {what}"), PATIENCE, || {
            let text = self.get(selector, r"innerText.replace(/\s+/g, ' ')");
            if text.as_str().is_some_and(&holds) { Ok(()) } else { Err(text) }
        });
    }

    fn wait_for(&mut self, selector: &str, part: &str) {
        self.wait_until(selector, &format!("shows {part:?}"), |text| text.contains(part));
    }

    fn wait_until_visible(&mut self, selector: &str) {
        eventually_some(&format!("{selector} is visible"), PATIENCE, || {
            let is_visible = self.get(selector, "checkVisibility()");
            if is_visible == true { Ok(()) } else { Err(self.get("body", "innerText")) }
        });
    }

    fn click(&mut self, selector: &str) {
        self.wait_until_visible(selector);
        self.get(selector, "click()");
    }

    /// Replaces the text of a field.
    fn fill(&mut self, selector: &str, text: &str) {
        self.wait_until_visible(selector);
        self.get(selector, "focus()");
        self.get(selector, "select()");
        self.browser.type_text(text);
    }

    /// Presses Tab until the element has the focus.
    fn tab_to(&mut self, selector: &str) {
        self.wait_until_visible(selector);
        for _ in 0..40 {
            if self.get(selector, "matches(':focus')") == true {
                return;
            }
            self.browser.press_tab();
        }
        panic!("{selector} cannot be reached with Tab");
    }

    /// Asserts that no script failed, that the policy blocked nothing, and that only the node was contacted. Returns the
    /// requested URLs.
    fn assert_clean(&self) -> Vec<String> {
        let (mut errors, urls) = self.browser.errors_and_addresses();
        // Browsers log every error response, such as the 404 for a key without a value.
        errors.retain(|error| !error.contains("Failed to load resource"));
        assert_eq!(errors, Vec::<String>::new());
        let is_local = |url: &String| url.starts_with(&self.origin) || url.starts_with("data:");
        assert!(urls.iter().all(is_local), "{urls:?}");
        urls
    }
}
