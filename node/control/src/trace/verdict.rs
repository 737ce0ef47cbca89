//! State of a traced change at one hub or site, with a reason code and an explanation.

use driftless_core::name::Scope;
use driftless_fleet::hub_answers::{HubName, HubUnavailable};
use driftless_format::time::{human_duration, rfc3339};
use driftless_model::v1::trace::{HopStatus, PropagationState};
use driftless_sync::proto::{Delivery, PeerDelivery, PeerKind, Reason};

use crate::change_state::TraceReason;

/// Result of a trace for one hub or site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TraceVerdict {
    pub(crate) state: PropagationState,
    pub(crate) reason: String,
    pub(crate) message: String,
    /// Minimum age of the state in milliseconds, if known.
    pub(crate) ago_ms: Option<u64>,
    /// Number of events, and bytes if known, queued ahead of the change.
    pub(crate) behind: Option<(u64, Option<u64>)>,
}

impl TraceVerdict {
    pub(crate) fn new(state: PropagationState, reason: &str, message: impl Into<String>) -> Self {
        Self { state, reason: reason.to_owned(), message: message.into(), ago_ms: None, behind: None }
    }

    pub(crate) fn of(state: PropagationState, why: &TraceReason) -> Self {
        Self::new(state, why.reason, why.message.clone())
    }

    pub(crate) fn ago(mut self, ms: u64) -> Self {
        self.ago_ms = Some(ms);
        self
    }

    pub(crate) fn hop_status(&self, now_ms: u64) -> HopStatus {
        HopStatus {
            state: self.state.clone(),
            reason: self.reason.clone(),
            message: self.message.clone(),
            since: self.ago_ms.map(|ago_ms| rfc3339(now_ms.saturating_sub(ago_ms))),
            behind_events: self.behind.map(|(events, _)| events),
            behind_bytes: self.behind.map(|(_, bytes)| bytes),
            ..Default::default()
        }
    }
}

/// Returns the verdict for one peer from the delivery state that `hub` reports for it.
pub(crate) fn of_peer(hub: &str, report: &PeerDelivery, scope: &Scope) -> TraceVerdict {
    match &report.delivery {
        Delivery::Durable => {
            let ago = human_duration(report.heard_ms);
            TraceVerdict::new(
                PropagationState::Durable,
                "Held",
                format!("durable there; {hub} got the acknowledgement {ago} ago at the latest"),
            )
            .ago(report.heard_ms)
        }
        Delivery::InFlight => {
            let ago = human_duration(report.heard_ms);
            let message = format!("{hub} has sent it; nothing was acknowledged for {ago}");
            TraceVerdict::new(PropagationState::InFlight, "NotAcknowledged", message).ago(report.heard_ms)
        }
        Delivery::Waiting { events, bytes } => {
            let size = bytes.map_or_else(String::new, |bytes| format!(", {bytes} bytes"));
            let message = format!("it waits at {hub}: the peer is behind by {events} events{size}");
            TraceVerdict {
                behind: Some((*events, *bytes)),
                ..TraceVerdict::new(PropagationState::Waiting, "Behind", message)
            }
        }
        Delivery::NotHere => TraceVerdict::new(
            PropagationState::Waiting,
            "HubLacksIt",
            format!("{hub} has not received it itself"),
        ),
        Delivery::Comparing => {
            let message = format!("{hub} and the peer are still comparing their events");
            TraceVerdict::new(PropagationState::Waiting, "Comparing", message)
        }
        Delivery::NotConnected { for_ms, reason } => {
            let ago = human_duration(*for_ms);
            if report.cut || Reason::is_legacy_cut(reason) {
                TraceVerdict::new(
                    PropagationState::NotConnected,
                    "CutByOperator",
                    format!("an operator has cut the link to {hub}, {ago} ago; `peers heal` allows it again"),
                )
            } else {
                TraceVerdict::new(
                    PropagationState::NotConnected,
                    "Closed",
                    format!("not connected to {hub} for {ago}; the session ended with: {reason}"),
                )
            }
            .ago(*for_ms)
        }
        Delivery::OutsideInterest => outside(&report.peer, scope),
    }
}

fn outside(peer: &PeerKind, scope: &Scope) -> TraceVerdict {
    if peer.is_hub() {
        // A hub replicates every scope that its release knows.
        let message =
            format!("this hub's release does not know {scope}; it gets the change after an upgrade");
        TraceVerdict::new(PropagationState::OutsideInterest, "OlderRelease", message)
    } else if peer.may_hold(scope) {
        TraceVerdict::new(
            PropagationState::OutsideInterest,
            "NotWanted",
            format!(
                "the site does not subscribe to {scope}: no profile or override that applies there names the app"
            ),
        )
    } else {
        not_for_it(scope)
    }
}

fn not_for_it(scope: &Scope) -> TraceVerdict {
    TraceVerdict::new(
        PropagationState::OutsideInterest,
        "NotForThisSite",
        format!("this site never gets {scope}"),
    )
}

/// Returns the verdict for a hub that did not respond.
pub(crate) fn of_silence(silence: &HubUnavailable) -> TraceVerdict {
    match silence {
        HubUnavailable::NotConnected { cut: true, for_ms, .. } => {
            let message = "an operator has cut the link here; `peers heal` allows it again";
            let verdict = TraceVerdict::new(PropagationState::NotConnected, "CutByOperator", message);
            TraceVerdict { ago_ms: *for_ms, ..verdict }
        }
        HubUnavailable::NotConnected { for_ms, reason, .. } => {
            let ago = for_ms.map_or_else(String::new, |ms| format!(" for {}", human_duration(ms)));
            let verdict = TraceVerdict::new(
                PropagationState::NotConnected,
                "Closed",
                format!("not connected{ago}: {reason}"),
            );
            TraceVerdict { ago_ms: *for_ms, ..verdict }
        }
        HubUnavailable::Late => {
            TraceVerdict::new(PropagationState::Unknown, "NoAnswer", "it did not respond in time")
        }
        HubUnavailable::Busy => {
            TraceVerdict::new(PropagationState::Unknown, "Busy", "it is overloaded with requests")
        }
    }
}

/// Combines the reports of all hubs about one site into a verdict, and returns it with the hub that reported it.
///
/// A report that the change is durable takes precedence, then that of a hub with a session. If no hub has a session and
/// some hub did not respond, the state is unknown, because the site may be connected there.
pub(crate) fn of_site(site: &SiteTraceInputs<'_>, scope: &Scope) -> (TraceVerdict, Option<HubName>) {
    let rank = |report: &PeerDelivery| {
        (report.delivery == Delivery::Durable, report.connected, std::cmp::Reverse(report.heard_ms))
    };
    let best = site.reports.iter().max_by_key(|(_, report)| rank(report));
    let Some((hub, report)) = best else { return (never_seen(site, scope), None) };
    let mut verdict = of_peer(&hub.name, report, scope);
    if report.delivery == Delivery::NotHere
        && let Some((_, hop)) = site.hops.iter().find(|(other, _)| other.name == hub.name)
    {
        verdict.message = format!("{}: {}", verdict.message, hop.message);
    }
    let is_away = verdict.state == PropagationState::NotConnected;
    if is_away && let Some(silent) = silent_hubs(site) {
        let last = &hub.name;
        let ago = human_duration(report.heard_ms);
        let message =
            format!("last connected to {last}, {ago} ago; it may be at a hub that cannot be asked: {silent}");
        let unknown = TraceVerdict::new(PropagationState::Unknown, "HubCannotBeAsked", message);
        return (unknown.ago(report.heard_ms), Some(hub.clone()));
    }
    (verdict, Some(hub.clone()))
}

/// Inputs for one site's verdict: what the hubs report about it.
pub(crate) struct SiteTraceInputs<'a> {
    /// Namespace and name of the site.
    pub(crate) name: (&'a str, &'a str),
    /// Each hub's delivery reports about the site's nodes.
    pub(crate) reports: &'a [(HubName, PeerDelivery)],
    /// Hubs that did not respond, and why.
    pub(crate) silent: &'a [(HubName, HubUnavailable)],
    /// State of the change at each other hub.
    pub(crate) hops: &'a [(HubName, TraceVerdict)],
    /// Whether a node was ever enrolled for the site.
    pub(crate) is_enrolled: bool,
}

fn never_seen(site: &SiteTraceInputs<'_>, scope: &Scope) -> TraceVerdict {
    let (namespace, name) = site.name;
    let kind = PeerKind::Site { namespace: namespace.to_owned(), site: name.to_owned(), node: String::new() };
    if !kind.may_hold(scope) {
        return not_for_it(scope);
    }
    if !site.is_enrolled {
        let message =
            "no node was ever enrolled for this site; make a token with `token create --role edge --site`";
        return TraceVerdict::new(PropagationState::Unknown, "NotEnrolled", message);
    }
    match silent_hubs(site) {
        Some(silent) => {
            let message =
                format!("no reachable hub has seen the site since the hub started; no answer from: {silent}");
            TraceVerdict::new(PropagationState::Unknown, "HubCannotBeAsked", message)
        }
        None => {
            let message = "none of its nodes has connected to any hub since the hubs were started";
            TraceVerdict::new(PropagationState::Unknown, "NeverConnected", message)
        }
    }
}

fn silent_hubs(site: &SiteTraceInputs<'_>) -> Option<String> {
    let line = |(hub, silence): &(HubName, HubUnavailable)| {
        format!("{} ({}; {})", hub.name, hub.region, of_silence(silence).message)
    };
    let lines: Vec<String> = site.silent.iter().map(line).collect();
    (!lines.is_empty()).then(|| lines.join(", "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use driftless_core::ids::Author;

    use super::*;

    fn hub(name: &str) -> HubName {
        HubName { name: name.into(), region: "eu".into() }
    }

    fn told(name: &str, connected: bool, heard_ms: u64, delivery: Delivery) -> (HubName, PeerDelivery) {
        let peer = PeerKind::Site { namespace: "acme".into(), site: "store-1".into(), node: "n1".into() };
        let key = Author([1; 32]);
        (hub(name), PeerDelivery { key, peer, connected, cut: false, heard_ms, delivery })
    }

    fn gone() -> Delivery {
        Delivery::NotConnected { for_ms: 60_000, reason: "idle timeout".into() }
    }

    fn judged(
        report: &[(HubName, PeerDelivery)],
        silent: &[(HubName, HubUnavailable)],
    ) -> (PropagationState, String, Option<HubName>) {
        let hops = [(
            hub("us-1"),
            TraceVerdict::new(PropagationState::InFlight, "NotAcknowledged", "eu-1 has sent it"),
        )];
        let site = SiteTraceInputs {
            name: ("acme", "store-1"),
            reports: report,
            silent,
            hops: &hops,
            is_enrolled: true,
        };
        let (verdict, by) = of_site(&site, &"profiles/acme".parse().unwrap());
        (verdict.state, verdict.message, by)
    }

    #[test]
    fn site_verdict_uses_best_informed_hub() {
        let waiting = Delivery::Waiting { events: 3, bytes: None };
        // The site failed over: the hub with the session takes precedence over the older report.
        let moved = [told("eu-1", false, 9_000, gone()), told("us-1", true, 10, waiting)];
        let (state, message, by) = judged(&moved, &[]);
        assert_eq!((state, by), (PropagationState::Waiting, Some(hub("us-1"))), "{message}");
        // If one hub knows that the change is durable, that counts wherever the site is now.
        let held =
            [told("eu-1", false, 9_000, Delivery::Durable), told("us-1", true, 10, Delivery::Comparing)];
        assert_eq!(judged(&held, &[(hub("ap-1"), HubUnavailable::Late)]).0, PropagationState::Durable);
        // The site has left two hubs: the one that saw it last reports the time.
        let twice = [told("eu-1", false, 9_000, gone()), told("us-1", false, 10, gone())];
        assert_eq!(judged(&twice, &[]).2, Some(hub("us-1")));
        // The site has disconnected, and may be at the hub that does not respond.
        let (state, message, _) = judged(&twice, &[(hub("ap-1"), HubUnavailable::Busy)]);
        assert_eq!(state, PropagationState::Unknown);
        assert!(message.contains("last connected to us-1") && message.contains("ap-1"), "{message}");
    }

    #[test]
    fn hub_lacking_change_is_explained_by_previous_hop() {
        let (state, message, _) = judged(&[told("us-1", true, 10, Delivery::NotHere)], &[]);
        assert_eq!(
            (state, message.as_str()),
            (PropagationState::Waiting, "us-1 has not received it itself: eu-1 has sent it")
        );
    }
}
