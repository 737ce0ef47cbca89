//! Interfaces for programs in other languages: a site's entries over HTTP, and exports to Automerge.

mod automerge;
mod commands;
mod replication;
mod requests;

use std::process::Command;

use serde_json::Value;

use crate::rig::{CommandResult, TestFleet};

/// An HTTP client that calls one node with an access token, as an application would.
struct TokenClient {
    url: String,
    root: String,
    token: String,
}

impl TokenClient {
    /// Creates a client for `node`, with a new token for the user `till` that has `role`.
    fn at(fleet: &TestFleet, node: &str, role: &str) -> Self {
        let token = fleet.cli("hub-eu", &["token", "create", "--user", "till", "--role", role]).ok().stdout;
        let root = fleet.path(node).join("identity/root.pem").display().to_string();
        Self { url: fleet.url(node), root, token: token.trim().to_owned() }
    }

    /// Sends a request such as `GET /v1/whoami`, and returns the status and the body.
    fn send(&self, request: &str, headers: &[&str], body: Option<Value>) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        let mut curl = Command::new("curl");
        curl.args(["-sS", "-w", "\n%{http_code}", "-X", method, "--cacert", &self.root]);
        let authorization = format!("Authorization: Bearer {}", self.token);
        for header in headers.iter().chain(&[authorization.as_str(), "Content-Type: application/json"]) {
            curl.args(["-H", header]);
        }
        curl.args(body.iter().flat_map(|_| ["--data-binary", "@-"])).arg(format!("{}{path}", self.url));
        let output =
            CommandResult::of_command(&mut curl, &body.map(|body| body.to_string()).unwrap_or_default())
                .ok()
                .stdout;
        let (body, status) = output.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
    }

    /// Returns the body of a request that must succeed.
    #[track_caller]
    fn ok(&self, request: &str, body: Option<Value>) -> Value {
        let (status, response) = self.send(request, &[], body);
        assert_eq!(status, 200, "{request}: {response}");
        response
    }

    /// Asserts that a request fails with the status `expected` and a message that contains `words`.
    #[track_caller]
    fn refused(&self, request: &str, body: Option<Value>, expected: u16, words: &str) {
        let (status, response) = self.send(request, &[], body);
        assert!(
            status == expected && response["message"].as_str().unwrap().contains(words),
            "{request}: {response}"
        );
    }
}

/// Returns one field of each element of an array.
fn column(array: &Value, field: &str) -> Value {
    array.as_array().unwrap().iter().map(|element| element[field].clone()).collect()
}
