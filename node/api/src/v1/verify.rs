//! `GET /v1/audit/verify` verifies that everything this node stores and serves derives from events validly signed by
//! their authors.
//!
//! The response is a stream of JSON lines: `PROGRESS` once a second, `FINDING` for each problem, and `DONE` at the end.
//! Closing the connection cancels the verification. The writer thread reads the log in small steps, while a blocking
//! thread checks signatures and replays documents. Only one verification runs at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use driftless_control::error::StatusError;
use driftless_control::threads::blocking;
use driftless_control::trace::node_of;
use driftless_core::name::Scope;
use driftless_core::replica::{
    SCRUB_STEP_BYTES, ScopeVerification, VerificationCounts, VerificationFinding, VerificationReport,
};
use driftless_fleet::node_replica::NodeReplica;
use driftless_model::encode;
use driftless_model::v1::audit_verify::{
    AuditVerifyFinding, AuditVerifyLine, AuditVerifyLineType, AuditVerifyRequest, AuditVerifyTotals,
};
use serde_json::Value;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::Api;
use crate::http::request;

/// Interval between `PROGRESS` lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// Starts verifying all scopes that match the prefix, and streams the results.
pub(crate) async fn verify(State(api): State<Api>, uri: Uri) -> Result<Response, StatusError> {
    let AuditVerifyRequest { prefix } = request::query(&uri)?;
    let permit = Arc::clone(&api.0.verifications).try_acquire_owned().map_err(|_| {
        StatusError::too_many_requests(
            "a verification of this node is already running; only one can run at a time",
        )
    })?;
    let named = move |held: &NodeReplica| {
        held.scopes()
            .filter(|scope| scope.as_str().starts_with(&prefix))
            .cloned()
            .collect::<VecDeque<Scope>>()
    };
    let scopes = api.read(named).await?;
    let run = VerificationRun {
        scopes_total: scopes.len(),
        scopes,
        current: None,
        counts: VerificationCounts::default(),
        findings: 0,
        lines: VecDeque::new(),
        progress_at: Instant::now(),
        is_over: false,
        api,
        _permit: permit,
    };
    let lines = futures_util::stream::unfold(run, async |mut run| {
        let line = run.next().await?;
        Some((Ok::<_, std::convert::Infallible>(line), run))
    });
    Ok(([(header::CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response())
}

struct VerificationRun {
    api: Api,
    scopes: VecDeque<Scope>,
    scopes_total: usize,
    current: Option<ScopeVerification>,
    /// Totals over the scopes that have been verified.
    counts: VerificationCounts,
    findings: u64,
    lines: VecDeque<Bytes>,
    progress_at: Instant,
    is_over: bool,
    _permit: OwnedSemaphorePermit,
}

impl VerificationRun {
    /// Returns the next line as soon as there is one, or `None` after the last.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(line) = self.lines.pop_front() {
                return Some(line);
            }
            if self.is_over {
                return None;
            }
            if let Err(error) = self.step().await {
                self.is_over = true;
                self.push_line(AuditVerifyLineType::Error, error.to_json());
            }
        }
    }

    async fn step(&mut self) -> Result<(), StatusError> {
        if Instant::now() >= self.progress_at {
            self.progress_at = Instant::now() + PROGRESS_EVERY;
            let totals = self.totals(self.current.as_ref().map(ScopeVerification::counts));
            self.push_line(AuditVerifyLineType::Progress, encode(&totals));
        }
        let Some(examination) = self.current.take() else { return self.begin_next().await };
        let mut examination = blocking(move || worked(examination)).await?;
        let part = move |held: &NodeReplica| {
            let outcome = held.examine_part(&mut examination, SCRUB_STEP_BYTES);
            let result = outcome.map(|found| found.map(|found| (named(held, &found), found)));
            (examination, result)
        };
        let (examination, result) = self.api.read(part).await?;
        match result.map_err(StatusError::internal)? {
            None => self.current = Some(examination),
            Some((findings, found)) => self.conclude(findings, &found),
        }
        Ok(())
    }

    async fn begin_next(&mut self) -> Result<(), StatusError> {
        match self.scopes.pop_front() {
            Some(scope) => {
                self.current = self.api.read(move |held| held.begin_examination(&scope)).await?;
            }
            None => {
                self.is_over = true;
                self.push_line(AuditVerifyLineType::Done, encode(&self.totals(None)));
            }
        }
        Ok(())
    }

    fn conclude(&mut self, findings: Vec<AuditVerifyFinding>, found: &VerificationReport) {
        add(&mut self.counts, found.counts);
        self.findings += found.findings_total;
        for finding in findings {
            self.push_line(AuditVerifyLineType::Finding, encode(&finding));
        }
    }

    fn totals(&self, under_way: Option<VerificationCounts>) -> AuditVerifyTotals {
        let mut counts = self.counts;
        let open = usize::from(under_way.is_some());
        add(&mut counts, under_way.unwrap_or_default());
        AuditVerifyTotals {
            node: self.api.local().node.clone(),
            scopes: (self.scopes_total - self.scopes.len() - open) as u64,
            scopes_total: self.scopes_total as u64,
            bytes: counts.bytes,
            records: counts.records,
            signatures: counts.signatures,
            events: counts.events,
            void: counts.void,
            chains: counts.chains,
            statements: counts.statements,
            documents: counts.documents,
            documents_left: counts.documents_left,
            findings: Some(self.findings),
            ..Default::default()
        }
    }

    fn push_line(&mut self, r#type: AuditVerifyLineType, object: Value) {
        let line = AuditVerifyLine { r#type, object, ..Default::default() };
        let mut bytes = encode(&line).to_string().into_bytes();
        bytes.push(b'\n');
        self.lines.push_back(bytes.into());
    }
}

fn worked(mut examination: ScopeVerification) -> ScopeVerification {
    examination.work();
    examination
}

/// Returns the findings of a report, with the names of the nodes whose keys are involved.
fn named(held: &NodeReplica, found: &VerificationReport) -> Vec<AuditVerifyFinding> {
    let one = |finding: &VerificationFinding| AuditVerifyFinding {
        kind: finding.kind.name().to_owned(),
        message: finding.kind.to_string(),
        scope: found.scope.as_str().to_owned(),
        document: finding.document.as_ref().map(ToString::to_string),
        author: finding.chain.map(|chain| node_of(held, &chain.author)),
        key: finding.chain.map(|chain| chain.author.to_string()),
        boot: finding.chain.map(|chain| chain.boot.to_string()),
        from: finding.seqs.map(|(from, _)| from),
        to: finding.seqs.map(|(_, to)| to),
        position: finding.position,
        ..Default::default()
    };
    found.findings.iter().map(one).collect()
}

fn add(sum: &mut VerificationCounts, more: VerificationCounts) {
    sum.bytes += more.bytes;
    sum.records += more.records;
    sum.signatures += more.signatures;
    sum.events += more.events;
    sum.void += more.void;
    sum.chains += more.chains;
    sum.statements += more.statements;
    sum.documents += more.documents;
    sum.documents_left += more.documents_left;
}
