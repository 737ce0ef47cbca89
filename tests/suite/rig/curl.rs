//! Requests to the API with curl, as an independent HTTP client.

use std::process::Command;

use driftless_core::testing::skipped;

use super::{CommandResult, TestFleet};

/// Returns whether curl is installed, and otherwise reports that the test is skipped.
pub(crate) fn has_curl() -> bool {
    Command::new("curl")
        .arg("--version")
        .output()
        .inspect_err(|error| skipped("curl", &error.to_string()))
        .is_ok()
}

impl TestFleet {
    /// Sends a request with curl as the node's operator. Returns the status and body, or `None` if curl is not
    /// installed.
    pub(crate) fn curl(&self, node: &str, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
        let identity = self.path(node).join("identity");
        let credentials = ["--cert", "operator.pem", "--key", "operator.key"].map(|argument| {
            let file = identity.join(argument);
            if argument.starts_with('-') { argument.to_owned() } else { file.display().to_string() }
        });
        self.curl_as(&credentials, node, method, path, body)
    }

    /// Sends a request with curl and an access token.
    pub(crate) fn curl_with(
        &self,
        token: &str,
        node: &str,
        method: &str,
        path: &str,
        body: &str,
    ) -> (u16, String) {
        let credentials = ["-H".to_owned(), format!("Authorization: Bearer {token}")];
        self.curl_as(&credentials, node, method, path, body).expect("these tests need curl")
    }

    /// Sends a request with curl and other credentials, given as arguments of curl.
    pub(crate) fn curl_as(
        &self,
        credentials: &[String],
        node: &str,
        method: &str,
        path: &str,
        body: &str,
    ) -> Option<(u16, String)> {
        has_curl().then_some(())?;
        let mut command = Command::new("curl");
        command.args(["-sS", "-X", method, "-w", "\n%{http_code}"]);
        command.args(["-H", "Content-Type: application/json", "-H", "Expect:"]);
        command.arg("--cacert").arg(self.path(node).join("identity/root.pem")).args(credentials);
        if method != "GET" {
            command.args(["--data-binary", "@-"]);
        }
        command.arg(format!("{}{path}", self.url(node)));
        let outcome = CommandResult::of_command(&mut command, body);
        let (text, status) = outcome.stdout.rsplit_once('\n').unwrap_or_else(|| panic!("{outcome:?}"));
        Some((status.parse().unwrap_or_else(|_| panic!("{outcome:?}")), text.to_owned()))
    }
}
