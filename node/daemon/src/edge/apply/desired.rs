//! The site's desired configuration as last resolved, and whether the edge may apply it now.

pub(super) mod catch_up;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use driftless_core::name::Scope;
use driftless_core::resolve::Resolution;
use driftless_core::store::StoreError;
use driftless_fleet::desired::goal::Goal;
use driftless_fleet::desired::{Survey, survey_in};
use driftless_fleet::drift::Modes;
use driftless_fleet::held::Held;
use driftless_fleet::inputs::Relevant;
use driftless_fleet::override_expiry::Expiries;
use driftless_fleet::rollout::Admission;
use driftless_fleet::site_reports::OUTSIDE_WINDOW;
use driftless_fleet::window::{WINDOW, Windows};
use driftless_format::time::parse_rfc3339;
use driftless_identity::principal::Place;
use serde_json::{Map, Value, json};

use super::active::Config;
use super::content::{Keeper, Needs};
use super::target::Refusal;
use crate::edge::status::Condition;

/// Maximum sleep before rechecking the expiry of a hold or an override, because the wall clock may be adjusted.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// Result of resolving an edge's site: its desired configuration, and what may delay it.
#[derive(Debug, Default)]
pub(in crate::edge) struct Wanted {
    outcome: Outcome,
    hold: Option<Hold>,
    /// Expiry times of the overrides that select the site.
    expiries: Expiries,
    windows: Option<Result<Windows, String>>,
    pub(super) admission: Admission,
    pub(super) modes: Modes,
    pub(super) content: Needs,
    /// Desired cluster state, if the node manages a cluster.
    pub(super) goal: Option<Config>,
}

#[derive(Debug, Default)]
enum Outcome {
    /// The site has not been resolved yet, or this node has not received its `Site` document.
    #[default]
    NoSite,
    /// No profile selects the site, with an explanation.
    NoProfile(String),
    /// Resolution failed, with a reason and a message.
    Failed(&'static str, String),
    /// The site has a desired configuration.
    Desired(Config),
}

/// The site's `spec.hold`, which freezes its configuration.
#[derive(Debug, Clone, PartialEq)]
struct Hold {
    /// End of the hold; `None` if it is missing or invalid, which means no end.
    until_ms: Option<u64>,
    reason: String,
}

/// Resolves the site's desired configuration from the last complete state. Also returns the scopes that the node needs
/// to replicate, unless the store failed.
pub(in crate::edge) fn look(
    held: &Held,
    place: &Place,
    relevant: &mut Relevant,
    has_cluster: bool,
) -> (Wanted, Option<BTreeSet<Scope>>) {
    match read(held, place, relevant, has_cluster) {
        Ok((wanted, interest)) => (wanted, Some(interest)),
        Err(error) => {
            let outcome = Outcome::Failed("StoreFailed", error.to_string());
            (Wanted { outcome, ..Wanted::default() }, None)
        }
    }
}

fn read(
    held: &Held,
    place: &Place,
    relevant: &mut Relevant,
    has_cluster: bool,
) -> Result<(Wanted, BTreeSet<Scope>), StoreError> {
    let complete = &held.complete();
    let (Survey { site, interest }, background) =
        survey_in(complete, &place.namespace, &place.site, relevant)?;
    let expiries = Expiries::of_site_in(complete, place, relevant.documents())?;
    let Some(((facts, resolution), background)) = site.zip(background) else {
        return Ok((Wanted::default(), interest));
    };
    let inputs = &background.inputs;
    let spec = &facts.resource["spec"];
    let profiles = inputs.profiles(resolution.profiles.iter().rev().map(|profile| &*profile.name));
    let deciding: Vec<&Value> =
        [&facts.resource].into_iter().chain(&profiles).map(|resource| &**resource).collect();
    let goal = has_cluster.then(|| Goal::of_view(complete, place, &resolution, &background)).flatten();
    // Honour a provisional hold too: it only keeps the site on a complete state, and operators can already see it.
    let latest = held.get(&facts.document)?.and_then(|site| read_hold(&site.resource["spec"]["hold"]));
    let holds = read_hold(&spec["hold"]).into_iter().chain(latest);
    let hold = holds.max_by_key(|hold| hold.until_ms.unwrap_or(u64::MAX));
    let wanted = Wanted {
        goal: goal.map(|goal| Arc::new(json!(goal)).into()),
        windows: Windows::of(&deciding, WINDOW),
        content: Needs::of(held, place, &background, &deciding)?,
        admission: Admission::of(inputs, &facts, &resolution),
        modes: Modes::of(&profiles),
        outcome: judge(place, &resolution, background.cluster.objects, spec["allowEmpty"] == true),
        hold,
        expiries,
    };
    Ok((wanted, interest))
}

fn judge(place: &Place, resolution: &Resolution, objects: Map<String, Value>, allow_empty: bool) -> Outcome {
    if let Some(failure) = &resolution.failed {
        return Outcome::Failed("ResolutionFailed", failure.to_string());
    }
    match resolution.conditions.iter().find(|condition| condition.type_ == "NoProfile") {
        Some(condition) if !allow_empty => Outcome::NoProfile(condition.message.clone()),
        _ if objects.is_empty() => Outcome::Desired(Config::new(place, resolution)),
        _ => Outcome::Desired(Config::new(place, resolution).with("objects", &Value::Object(objects))),
    }
}

fn read_hold(hold: &Value) -> Option<Hold> {
    let hold = hold.as_object()?;
    let text = |key: &str| hold.get(key).and_then(Value::as_str);
    Some(Hold {
        until_ms: text("until").and_then(parse_rfc3339),
        reason: text("reason").unwrap_or_default().to_owned(),
    })
}

impl Wanted {
    /// Returns the desired configuration, even during a hold.
    pub(in crate::edge) fn desired(&self) -> Option<&Config> {
        match &self.outcome {
            Outcome::Desired(config) => Some(config),
            Outcome::NoSite | Outcome::NoProfile(_) | Outcome::Failed(..) => None,
        }
    }

    /// Returns why a desired configuration must wait: a hold, missing content, or a closed maintenance window.
    ///
    /// A site's first configuration and the undo of a rollout ignore maintenance windows.
    pub(super) fn delay(
        &self,
        active: Option<&Config>,
        desired: Option<&Config>,
        keeper: Option<&Keeper>,
        now_ms: u64,
    ) -> Option<Refusal> {
        if self.held(now_ms).is_some() {
            return Some(Refusal("Held", "a hold freezes the configuration".to_owned()));
        }
        let desired = desired?;
        if let Some(missing) = keeper.and_then(|keeper| keeper.delay(&self.content, active, desired)) {
            return Some(missing);
        }
        let active = active?;
        if active.hash() == desired.hash() || self.admission.undoes(active.value(), desired.value()) {
            return None;
        }
        match self.windows.as_ref()? {
            Ok(windows) if windows.is_open(now_ms) => None,
            Ok(windows) => {
                Some(Refusal(OUTSIDE_WINDOW, format!("the change waits for the window {}", windows.text())))
            }
            Err(why) => Some(Refusal("InvalidWindow", why.clone())),
        }
    }

    /// Returns whether the site has no maintenance window, or an open one.
    pub(super) fn is_window_open(&self, now_ms: u64) -> bool {
        self.windows
            .as_ref()
            .is_none_or(|windows| windows.as_ref().is_ok_and(|windows| windows.is_open(now_ms)))
    }

    /// Returns the expiry times of overrides that no hub has recorded as expired, by override name.
    pub(in crate::edge) fn ends(&self) -> BTreeMap<String, String> {
        // At the maximum time, every override has expired.
        self.expired(u64::MAX)
    }

    /// Returns the time until a hold or an override next expires, when the site must be resolved again even without a
    /// change in the replica.
    pub(in crate::edge) fn look_again(&self, now_ms: u64) -> Option<Duration> {
        let hold = self.held(now_ms).and_then(|hold| hold.until_ms);
        let hold =
            hold.map(|until_ms| Duration::from_millis(until_ms.saturating_sub(now_ms)).min(LOOK_AGAIN));
        let expiry = self.expiries.next_ms(now_ms);
        let expiry = expiry.map(|at_ms| Duration::from_millis(at_ms.saturating_sub(now_ms)).min(LOOK_AGAIN));
        hold.into_iter().chain(expiry).min()
    }

    /// Returns the overrides that have expired at `now_ms`, by name, with their expiry times.
    pub(in crate::edge) fn expired(&self, now_ms: u64) -> BTreeMap<String, String> {
        let passed = self.expiries.passed(now_ms);
        passed.map(|(document, at)| (document.name().to_owned(), at.to_owned())).collect()
    }

    fn held(&self, now_ms: u64) -> Option<&Hold> {
        self.hold.as_ref().filter(|hold| hold.until_ms.is_none_or(|until_ms| now_ms < until_ms))
    }

    /// Returns the site's conditions.
    ///
    /// `failure` is the reason and message of the last failed attempt. `active` is the active configuration, and
    /// whether the application still has it. `delay` says why the desired configuration is waiting, and `lack` why the
    /// cluster has not applied it.
    pub(super) fn conditions(
        &self,
        active: Option<(&Config, bool)>,
        failure: Option<(&'static str, &str)>,
        [delay, lack]: [Option<&Refusal>; 2],
        now_ms: u64,
    ) -> Vec<Condition> {
        let hold = self.held(now_ms);
        let mut conditions = match (self.applied(active, failure, delay), lack) {
            (applied, Some(Refusal(reason, why))) if applied.status == "True" => {
                vec![Condition::new("Applied", "False", *reason, why)]
            }
            (applied, _) => vec![applied],
        };
        match &self.outcome {
            Outcome::NoProfile(message) => {
                conditions.push(Condition::new("NoProfile", "True", "NothingMatched", message.as_str()));
            }
            Outcome::Failed(reason, message) => {
                conditions.push(Condition::new("ResolutionFailed", "True", *reason, message.as_str()));
            }
            Outcome::NoSite | Outcome::Desired(_) => {}
        }
        conditions.extend(hold.map(|hold| Condition::new("Held", "True", "OnHold", hold.reason.as_str())));
        conditions
    }

    fn applied(
        &self,
        active: Option<(&Config, bool)>,
        failure: Option<(&'static str, &str)>,
        delay: Option<&Refusal>,
    ) -> Condition {
        let applied = |status, reason, message: &str| Condition::new("Applied", status, reason, message);
        let keeps =
            if active.is_some() { "the site keeps what it runs" } else { "the site runs nothing yet" };
        if let Some((reason, message)) = failure {
            return applied("False", reason, message);
        }
        match (&self.outcome, active) {
            (Outcome::Desired(desired), Some((active, is_taken_up))) if desired.hash() == active.hash() => {
                if is_taken_up {
                    applied("True", "Applied", "the site runs what it should")
                } else {
                    applied("False", "Pending", "the application takes up its configuration again")
                }
            }
            (Outcome::Desired(_), _) => match delay {
                Some(Refusal(reason, why)) => applied("False", reason, &format!("{why}; {keeps}")),
                None => applied("False", "Pending", keeps),
            },
            (Outcome::NoSite, _) => {
                applied("Unknown", "NoSite", &format!("the node does not hold its site yet; {keeps}"))
            }
            (Outcome::NoProfile(_), _) => {
                applied("False", "NoProfile", &format!("no profile selects the site; {keeps}"))
            }
            (Outcome::Failed(reason, message), _) => applied("False", reason, &format!("{message}; {keeps}")),
        }
    }
}
