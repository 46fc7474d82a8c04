//! Drives a page in a headless Chromium.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use dkvs_tests::tools::has_tool;
use serde_json::json;

const BROWSER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/features/live_page/browser.py");

pub(super) fn has_browser() -> bool {
    has_tool("chromium", &["--version"]) && has_tool("python3", &["--version"])
}

/// A page in a browser, which ends when this is dropped.
pub(super) struct Page {
    browser: Child,
    input: Option<ChildStdin>,
    output: Lines<BufReader<ChildStdout>>,
}

impl Page {
    pub(super) fn open(url: &str) -> Self {
        let mut command = Command::new("python3");
        command.args([BROWSER, "chromium", url]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut browser = command.spawn().unwrap();
        let output = BufReader::new(browser.stdout.take().unwrap()).lines();
        let mut page = Self { input: browser.stdin.take(), browser, output };
        assert_eq!(page.line(), "ready");
        page
    }

    fn line(&mut self) -> String {
        self.output.next().expect("the browser runs").unwrap()
    }

    /// The value of a JavaScript expression.
    pub(super) fn value(&mut self, expression: &str) -> serde_json::Value {
        writeln!(self.input.as_mut().unwrap(), "{expression}").unwrap();
        serde_json::from_str(&self.line()).unwrap()
    }

    /// Waits until an expression is true.
    pub(super) fn wait_for(&mut self, expression: &str) {
        let look = format!(
            "new Promise(done => {{ const start = Date.now(); const look = () => {{ \
             if ({expression}) done(true); else if (Date.now() - start > 50000) done(document.body.innerText); \
             else setTimeout(look, 10); }}; look(); }})"
        );
        assert_eq!(self.value(&look), true, "waited in vain for {expression}");
    }

    /// Waits until the element of a CSS selector contains `text`.
    pub(super) fn wait_for_text(&mut self, selector: &str, text: &str) {
        self.wait_for(&format!(
            "document.querySelector({selector:?})?.textContent.includes({})",
            json!(text)
        ));
    }

    /// The text of each element of a CSS selector.
    pub(super) fn texts(&mut self, selector: &str) -> Vec<String> {
        let texts =
            format!("[...document.querySelectorAll({selector:?})].map(element => element.textContent)");
        serde_json::from_value(self.value(&texts)).unwrap()
    }

    /// Clicks an element as soon as it is shown.
    pub(super) fn click(&mut self, selector: &str) {
        let element = format!("document.querySelector({selector:?})");
        self.wait_for(&format!("{element}?.checkVisibility() && ({element}.click(), true)"));
    }

    /// Fills in the field with this id, and submits its form.
    pub(super) fn submit(&mut self, id: &str, text: &str) {
        let field = format!("document.getElementById({id:?})");
        self.value(&format!("{field}.value = {}; {field}.form.requestSubmit()", json!(text)));
    }

    /// Chooses an option of the menu with this id, as soon as the menu is shown.
    pub(super) fn choose(&mut self, id: &str, option: &str) {
        let menu = format!("document.getElementById({id:?})");
        self.wait_for(&format!("{menu}.checkVisibility()"));
        self.value(&format!("{menu}.value = {option:?}; {menu}.dispatchEvent(new Event('change'))"));
    }

    /// Waits until the elements of a CSS selector have exactly these texts.
    pub(super) fn wait_for_texts(&mut self, selector: &str, texts: &[&str]) {
        self.wait_for(&format!(
            "JSON.stringify([...document.querySelectorAll({selector:?})].map(element => element.textContent)) \
             === JSON.stringify({})",
            json!(texts)
        ));
    }

    /// Gives the window this size, in CSS pixels.
    pub(super) fn resize(&mut self, width: u32, height: u32) {
        let directory = tempfile::tempdir().unwrap();
        self.value(&format!("!look {width} {height} light {}/page.png", directory.path().display()));
    }

    /// Chooses `keys`, `items` or a database, and searches it.
    pub(super) fn find(&mut self, space: &str, prefix: &str) {
        self.wait_for("document.querySelector('#spaces [aria-pressed=true]')");
        if space.parse::<u8>().is_ok() {
            let choice = "document.getElementById('db')";
            self.value(&format!("{choice}.value = {space}; {choice}.dispatchEvent(new Event('change'))"));
        } else {
            self.click(&format!("#spaces [data-id={space}]"));
        }
        self.submit("prefix", prefix);
    }

    /// Checks that no script has failed or broken the policy. The browser also logs each refused request.
    pub(super) fn assert_no_script_errors(&mut self) {
        let errors: Vec<String> = serde_json::from_value(self.value("!errors")).unwrap();
        assert!(errors.iter().all(|error| error.starts_with("Failed to load resource")), "{errors:?}");
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // At the end of its input, the script ends the browser.
        self.input = None;
        let _ = self.browser.wait();
    }
}
