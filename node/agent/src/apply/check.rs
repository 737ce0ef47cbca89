//! Runs the operator's `--check` command, which reports the application's health and the configuration that it runs.
//!
//! Exit code 0 means healthy. The command may print `values` and `apps` as JSON or YAML, in the format of
//! `config.json`. The edge then checks for drift at the paths that both the output and the configuration have.

use std::path::Path;
use std::time::Duration;

use driftless_fleet::drift::ConfigDrift;
use driftless_format::config::read_back;
use serde_json::Value;
use tokio::time::Instant;

use super::active::SiteConfig;
use super::hook::{end_of, environment};
use super::target::{ApplyObstacle, Health, Observation};
use crate::command::{self, CommandSpec, StdoutCapture};

/// Source name of the drift that the check command detects.
pub(super) const SOURCE: &str = "check";
const PASSED: Health = Health::Healthy("CheckPassed");
/// Maximum size of the command's output, in bytes.
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// Interval between checks during the grace period.
const STARTING_EVERY: Duration = Duration::from_secs(1);

/// Health check command of the site's application, and its timing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthCheck {
    /// The command, for `sh -c`.
    pub command: String,
    /// Pause between two runs; 30 seconds by default.
    pub every: Duration,
    /// Time limit of a run; 10 seconds by default.
    pub timeout: Duration,
    /// Grace period after a change in which the application may fail the check; 30 seconds by default.
    pub grace: Duration,
}

impl HealthCheck {
    /// Creates a check with the default timing.
    pub fn new(command: impl Into<String>) -> Self {
        let [every, timeout, grace] = [30, 10, 30].map(Duration::from_secs);
        Self { command: command.into(), every, timeout, grace }
    }
}

/// A health check with its schedule and its last result.
#[derive(Debug)]
pub(super) struct CheckSchedule {
    check: HealthCheck,
    /// Time of the next run.
    pub(super) due: Instant,
    grace_until: Instant,
    last: Observation,
}

impl CheckSchedule {
    pub(super) fn new(check: HealthCheck) -> Self {
        let due = Instant::now();
        Self { due, grace_until: due + check.grace, check, last: Observation::default() }
    }

    /// Discards the last result and restarts the grace period, after the application got a configuration.
    pub(super) fn start_over(&mut self) {
        *self = Self::new(self.check.clone());
    }

    /// Runs the command if it is due, and returns the last result.
    pub(super) async fn observe(&mut self, dir: Option<&Path>, active: &SiteConfig) -> Observation {
        if Instant::now() < self.due {
            return self.last.clone();
        }
        let mut found = self.run(dir, active).await;
        let now = Instant::now();
        if now < self.grace_until && (found.health != PASSED || !found.differences.is_empty()) {
            let unknown =
                Some(ApplyObstacle("Starting", "the application is applying its configuration".to_owned()));
            let health = Health::Starting("the --check command has not passed yet".to_owned());
            found = Observation { health, unknown, ..Observation::default() };
            self.due = now + self.check.every.min(STARTING_EVERY);
        } else {
            self.grace_until = now;
            self.due = now + self.check.every;
        }
        self.last = found.clone();
        found
    }

    async fn run(&self, dir: Option<&Path>, active: &SiteConfig) -> Observation {
        let order = CommandSpec {
            command: &self.check.command,
            environment: &environment(dir, active.hash()),
            stdin: None,
            timeout: self.check.timeout,
            keep: StdoutCapture::All(OUTPUT_BYTES_MAX),
        };
        let (why, stderr) = match command::run(order).await {
            Ok(finished) if finished.status.success() => {
                return passed(&finished.stdout, active.value(), dir.is_some());
            }
            Ok(finished) => (format!("the --check command ended with {}", finished.status), finished.stderr),
            Err(error) => (format!("--check: {error}"), String::new()),
        };
        // The output may differ in each run, and each new message would be an event.
        let why = match (&self.last.health, end_of(stderr.trim())) {
            (Health::Unhealthy(_, first), _) if first.starts_with(&why) => first.clone(),
            (_, printed) if printed.is_empty() => why,
            (_, printed) => format!("{why}; its error output ends with: {printed}"),
        };
        let health = Health::Unhealthy("CheckFailed", why.clone());
        if self.last.health != health {
            tracing::warn!(why, stderr, "the application failed its health check");
        }
        Observation { health, unknown: Some(ApplyObstacle("CheckFailed", why)), ..Observation::default() }
    }
}

/// Parses the output of a successful check, and compares it with the active configuration.
fn passed(output: &[u8], active: &Value, has_files: bool) -> Observation {
    let mut found = Observation { health: PASSED, ..Observation::default() };
    if output.trim_ascii().is_empty() && has_files {
        return found;
    }
    match read_back(output).filter(|printed| printed["values"].is_object() || printed["apps"].is_object()) {
        Some(printed) => {
            let mut observed = active.clone();
            overlay(&mut observed, &printed);
            found.differences = ConfigDrift::between(SOURCE, active, &observed);
        }
        None => {
            let why = "the --check command prints neither `values` nor `apps` as JSON or YAML";
            found.unknown = Some(ApplyObstacle("CheckUnreadable", why.to_owned()));
        }
    }
    found
}

/// Overwrites the values in `config` that `printed` also has.
fn overlay(config: &mut Value, printed: &Value) {
    match (config, printed) {
        (Value::Object(config), Value::Object(printed)) => {
            let both = config.iter_mut().filter_map(|(key, value)| Some((value, printed.get(key)?)));
            both.for_each(|(value, printed)| overlay(value, printed));
        }
        (config, printed) => *config = printed.clone(),
    }
}
