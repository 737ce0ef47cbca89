//! `override` sets, lists and deletes overrides without a manifest.

mod object;

use clap::{Args, Subcommand};
use driftless_api::GROUP_VERSION;
use driftless_core::name::Kind;
use driftless_core::resolve::path::ValuePath;
use driftless_core::schema::objects::ObjectKey;
use driftless_fleet::clock::now_ms;
use driftless_format::time::{parse_duration, parse_rfc3339, rfc3339};
use driftless_model::encode;
use driftless_model::meta::ObjectMeta;
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceMut;
use driftless_model::resources::overrides::{OverrideResource, OverrideResourceSpec};
use driftless_model::resources::selector::SiteSelector;
use driftless_model::v1::resolve::SiteResolutionRequest;
use serde_json::{Map, Value, json};

use crate::cli::arguments::{Intent, Limit, Removal};
use crate::cli::client::context::CliSession;
use crate::cli::client::resource_names::{CliResourceType, parse_of_kind};
use crate::cli::commands::resources::delete::Delete;
use crate::cli::commands::resources::get::{Get, GetOutputArgs};
use crate::cli::failure::CliError;
use crate::cli::manifest::arguments::parse_assignment;
use crate::cli::output::print;

/// Set, list and delete overrides
///
/// SITE.NAME is an override for one site. A name without a dot is an override for all sites that its selector matches.
/// SITE.local contains the settings that users at the site make, within the bounds that the site allows.
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  driftless override set store-17.tills pos.replicas=4 --for 72h --reason 'INC-42 second till'
  driftless override set store-17.local pos.replicas=3 --for 8h --reason 'queue'
  driftless override set summer pos.replicas=5 -l class=store,country=nl --for 90d --reason season
  driftless override set store-17.tills pos.channel=beta pos.replicas-
  driftless override set store-17.tills --object apps/Deployment/pos/till spec.replicas=3
  driftless override list
  driftless override list store-17
  driftless override delete store-17.tills --reason 'till is gone'")]
pub enum Overrides {
    /// Set values in an override, creating it if needed and keeping its other values
    #[command(after_help = "\
Examples:
  driftless override set store-17.tills pos.replicas=4 --for 72h --reason 'INC-42 second till'
  driftless override set store-17.local pos.replicas=3 --for 8h --reason queue   # at the site
  driftless override set summer pos.replicas=5 -l class=store,country=nl --for 90d --reason season
  driftless override set store-17.tills pos.channel=beta pos.replicas-
  driftless override set store-17.tills --object apps/Deployment/pos/till spec.replicas=3")]
    Set(Box<Set>),
    /// List all overrides, or those that apply to a site
    #[command(after_help = "\
Examples:
  driftless override list
  driftless override list store-17")]
    List(OverrideListArgs),
    /// Delete overrides
    #[command(after_help = "\
Examples:
  driftless override delete store-17.tills --reason 'second till removed'")]
    Delete(OverrideDeleteArgs),
}

/// Arguments of `override set`.
#[derive(Debug, Args)]
pub struct Set {
    /// Name of the override: SITE.NAME, SITE.local, or a name without a dot for many sites
    pub name: String,
    /// PATH=VALUE to set a value, or PATH- to stop overriding it
    #[arg(value_name = "CHANGE")]
    pub changes: Vec<String>,
    /// Apply the changes to this Kubernetes object, such as apps/Deployment/pos/till
    #[arg(long, value_name = "KEY")]
    pub object: Option<ObjectKey>,
    /// Additional values, set by `drift accept`. Each path begins with `values` or `objects`.
    #[arg(skip)]
    pub(super) values: Vec<(Vec<String>, Value)>,
    /// Give a variable a value; may be repeated
    #[arg(long = "var", value_name = "NAME=VALUE")]
    pub vars: Vec<String>,
    /// Label selector of a new override for many sites, such as class=store,country=nl
    #[arg(long, short = 'l', value_name = "LABELS")]
    pub selector: Option<String>,
    /// Apply to all sites of the namespace
    #[arg(long, conflicts_with = "selector")]
    pub all_sites: bool,
    /// Duration from now until the override expires
    #[arg(long = "for", value_name = "DURATION", conflicts_with_all = ["until", "permanent"])]
    pub lasts: Option<String>,
    /// Time at which the override expires, such as 2027-01-01T00:00:00Z
    #[arg(long, value_name = "TIME", conflicts_with = "permanent")]
    pub until: Option<String>,
    /// Keep the override until it is deleted
    #[arg(long)]
    pub permanent: bool,
    /// Priority within the override's layer; higher wins
    #[arg(long, value_name = "0-1000")]
    pub priority: Option<u16>,
    /// Person or team responsible for the override
    #[arg(long, value_name = "TEXT")]
    pub owner: Option<String>,
    /// The reason, which is also stored in the override, and the dry run.
    #[command(flatten)]
    pub intent: Intent,
    /// The limit on affected sites.
    #[command(flatten)]
    pub limit: Limit,
}

/// Arguments of `override list`.
#[derive(Debug, Args)]
pub struct OverrideListArgs {
    /// List only the overrides that apply to this site, lowest layer first [default: all in the namespace]
    #[arg(conflicts_with = "all_namespaces")]
    pub site: Option<String>,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
    /// The output format.
    #[command(flatten)]
    pub shown: GetOutputArgs,
}

/// Arguments of `override delete`.
#[derive(Debug, Args)]
pub struct OverrideDeleteArgs {
    /// The overrides to delete
    #[arg(required = true)]
    pub names: Vec<String>,
    /// The options for the deletion.
    #[command(flatten)]
    pub removal: Removal,
}

impl Overrides {
    pub(in crate::cli) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        match self {
            Self::Set(set) => set.run(session).await,
            Self::List(list) => list.run(session).await,
            Self::Delete(end) => end.run(session).await,
        }
    }
}

impl Set {
    pub(super) async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let resource = CliResourceType::of_kind(Kind::Override);
        let name = parse_of_kind(&self.name, Kind::Override)?;
        let path = resource.path(Some(&session.namespace), Some(&name));
        let before = session.find(&path).await?;
        let wanted = self.desired_resource(&name, &session.namespace, before.as_ref(), now_ms())?;
        let path = match before {
            Some(_) => path,
            None => resource.path(Some(&session.namespace), None),
        };
        let path = self.limit.on(self.intent.on(path));
        let after = match &before {
            Some(_) => session.put(&path, &wanted).await?,
            None => session.post(&path, &wanted).await?,
        };
        let outcome = match &before {
            None => "created",
            Some(before) if RawResource::new(before).spec() == RawResource::new(&after).spec() => "unchanged",
            Some(_) => "configured",
        };
        print::out(&format!("{} {outcome}{}\n", resource.reported(&name), self.intent.suffix()))
    }

    /// Returns the Override resource to write. An existing one keeps the values that the arguments do not name, and its
    /// resource version, so the node rejects the write after a concurrent change.
    fn desired_resource(
        &self,
        name: &str,
        namespace: &str,
        before: Option<&Value>,
        now_ms: u64,
    ) -> Result<Value, CliError> {
        let mut wanted = before.cloned().unwrap_or_else(|| {
            encode(&OverrideResource {
                api_version: GROUP_VERSION.to_owned(),
                kind: Kind::Override.name().to_owned(),
                metadata: ObjectMeta {
                    name: name.to_owned(),
                    namespace: namespace.to_owned(),
                    ..Default::default()
                },
                ..Default::default()
            })
        });
        if self.changes.is_empty() && self.values.is_empty() && self.vars.is_empty() && before.is_none() {
            return Err(CliError::Usage("name a value to change: PATH=VALUE or --var NAME=VALUE".to_owned()));
        }
        let Value::Object(spec) = ResourceMut::new(&mut wanted).spec() else {
            return Err(CliError::Refused(format!("override {name:?} has no spec. Nothing was changed.")));
        };
        if self.intent.reason.is_none() && !spec.contains_key("reason") {
            return Err(CliError::Usage("an override needs a reason: --reason TEXT".to_owned()));
        }
        let expires_at = self.expires_at(before.is_none(), now_ms)?;
        let settings = OverrideResourceSpec {
            reason: self.intent.reason.clone(),
            permanent: self.permanent && expires_at.is_none(),
            expires_at,
            selector: self.site_selector()?,
            priority: self.priority,
            owner: self.owner.clone(),
            ..Default::default()
        };
        if settings.permanent || settings.expires_at.is_some() {
            for end in ["expiresAt", "permanent", "expired"] {
                spec.remove(end);
            }
        }
        if let Value::Object(settings) = encode(&settings) {
            spec.extend(settings);
        }
        for change in &self.changes {
            write_value(spec, self.object.as_ref(), change)?;
        }
        for (path, value) in &self.values {
            write(spec, path, value.clone())?;
        }
        for var in &self.vars {
            let (name, value) = parse_assignment(var).map_err(|error| CliError::Usage(error.to_string()))?;
            set(spec, ["vars".to_owned(), name].as_slice(), value)?;
        }
        Ok(wanted)
    }

    /// Returns the expiry time that the arguments give, or `None` if the override is permanent or keeps its expiry.
    fn expires_at(&self, is_new: bool, now_ms: u64) -> Result<Option<String>, CliError> {
        match (&self.lasts, &self.until) {
            (Some(lasts), _) => {
                let wrong = || CliError::Usage(format!("--for: {lasts:?} is not a duration such as 72h"));
                let lasts_ms = parse_duration(lasts).ok_or_else(wrong)?;
                Ok(Some(rfc3339(now_ms.saturating_add(lasts_ms))))
            }
            (None, Some(until)) if parse_rfc3339(until).is_some() => Ok(Some(until.clone())),
            (None, Some(until)) => {
                Err(CliError::Usage(format!("--until: {until:?} is not a time such as 2027-01-01T00:00:00Z")))
            }
            (None, None) if is_new && !self.permanent => Err(CliError::Usage(
                "when does the override expire? --for 72h, --until TIME, or --permanent".to_owned(),
            )),
            (None, None) => Ok(None),
        }
    }

    /// Returns the selector that the arguments give, if any.
    fn site_selector(&self) -> Result<Option<SiteSelector>, CliError> {
        let Some(labels) = &self.selector else { return Ok(self.all_sites.then(SiteSelector::all_sites)) };
        let mut selector = SiteSelector::default();
        for term in labels.split(',') {
            let wrong = || CliError::Usage(format!("-l: {term:?} is not LABEL=VALUE, as in class=store"));
            let (key, value) = term.split_once('=').ok_or_else(wrong)?;
            if key.is_empty() || key.ends_with('!') || value.starts_with('=') {
                return Err(wrong());
            }
            selector.match_labels.insert(key.to_owned(), value.to_owned());
        }
        Ok(Some(selector))
    }
}

impl OverrideListArgs {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let mut names = vec!["overrides".to_owned()];
        if let Some(site) = &self.site {
            let site = parse_of_kind(site, Kind::Site)?;
            let namespace = Some(session.namespace.clone());
            let request = SiteResolutionRequest { site: site.clone(), namespace, ..Default::default() };
            names.extend(session.call(&request).await?.body.overrides);
            if names.len() == 1 {
                crate::cli::output::note::note(&format!("No override applies to site/{site}."));
                return Ok(());
            }
        }
        let get = Get {
            names,
            raw: None,
            shown: self.shown,
            selector: None,
            field_selector: None,
            all_namespaces: self.all_namespaces,
            at: None,
            watch: false,
            ignore_not_found: false,
        };
        get.run(session).await
    }
}

impl OverrideDeleteArgs {
    async fn run(self, session: &CliSession) -> Result<(), CliError> {
        let names = self.names.iter().map(|name| parse_of_kind(name, Kind::Override));
        let names = std::iter::once(Ok("override".to_owned())).chain(names).collect::<Result<_, _>>()?;
        let delete = Delete {
            names,
            filenames: Vec::new(),
            recursive: false,
            all: false,
            selector: None,
            removal: self.removal,
        };
        delete.run(session).await
    }
}

/// Applies `PATH=VALUE`, which sets a value, or `PATH-`, which removes it.
fn write_value(
    spec: &mut Map<String, Value>,
    object: Option<&ObjectKey>,
    change: &str,
) -> Result<(), CliError> {
    match change.strip_suffix('-').filter(|path| !path.contains('=')) {
        Some(path) => {
            let keys = keys(object, path)?;
            if let Some(objects) = spec.get_mut("objects").filter(|_| object.is_some()) {
                object::remove(objects, "", &keys[1..]);
            } else {
                remove(spec, &keys);
            }
            Ok(())
        }
        None => {
            let (path, value) =
                parse_assignment(change).map_err(|error| CliError::Usage(error.to_string()))?;
            write(spec, &keys(object, &path)?, value)
        }
    }
}

/// Returns the keys of a value's path, from the top of the spec.
pub(super) fn keys(object: Option<&ObjectKey>, path: &str) -> Result<Vec<String>, CliError> {
    let parsed = ValuePath::parse(path).map_err(|error| CliError::Usage(format!("{path:?}: {error}")))?;
    let top =
        object.map_or_else(|| vec!["values".to_owned()], |key| vec!["objects".to_owned(), key.to_string()]);
    Ok([&top, parsed.keys()].concat())
}

/// Sets a value or a field of an object.
fn write(spec: &mut Map<String, Value>, keys: &[String], value: Value) -> Result<(), CliError> {
    match keys {
        [top, path @ ..] if top == "objects" => {
            object::set(spec.entry(top).or_insert(Value::Null), &[], path, value).map_err(CliError::Usage)
        }
        _ => set(spec, keys, value),
    }
}

fn set(map: &mut Map<String, Value>, keys: &[String], value: Value) -> Result<(), CliError> {
    let Some((first, rest)) = keys.split_first() else { return Ok(()) };
    if rest.is_empty() {
        map.insert(first.clone(), value);
        return Ok(());
    }
    match map.entry(first.clone()).or_insert_with(|| json!({})) {
        Value::Object(inner) => set(inner, rest, value),
        other => Err(CliError::Usage(format!(
            "the override has {other} at {first:?}, so nothing can be set below it; remove that first, with \
             {first}-"
        ))),
    }
}

/// Removes the value at a path, and the maps above it that become empty.
fn remove(map: &mut Map<String, Value>, keys: &[String]) {
    let Some((first, rest)) = keys.split_first() else { return };
    match map.get_mut(first) {
        Some(Value::Object(inner)) if !rest.is_empty() => {
            remove(inner, rest);
            if inner.is_empty() {
                map.remove(first);
            }
        }
        Some(_) if rest.is_empty() => drop(map.remove(first)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser as _;

    use super::*;
    use crate::cli::args::{Cli, CliCommand};

    const NOW_MS: u64 = 1_795_356_000_000;

    fn wanted(line: &str, before: Option<&Value>) -> Result<Value, CliError> {
        let words = ["driftless", "override", "set"].into_iter().chain(line.split(' '));
        let CliCommand::Override(Overrides::Set(set)) = Cli::try_parse_from(words).unwrap().command else {
            panic!("{line}")
        };
        set.desired_resource(&set.name, "acme", before, NOW_MS)
    }

    #[test]
    fn new_override_has_values_selector_reason_and_expiry() {
        let made = wanted("store-17.tills pos.replicas=4 --var n=3 --for 72h --reason INC-42", None).unwrap();
        assert_eq!(
            made["spec"],
            json!({"values": {"pos": {"replicas": 4}}, "vars": {"n": 3}, "reason": "INC-42",
                "expiresAt": "2026-11-25T14:00:00Z"})
        );
        let made =
            wanted("summer a[\"b.c\"]=1 -l class=store,country=nl --permanent --reason x", None).unwrap();
        assert_eq!(made["spec"]["selector"], json!({"matchLabels": {"class": "store", "country": "nl"}}));
        assert_eq!(made["spec"]["values"], json!({"a": {"b.c": 1}}));
        for (line, missing) in [
            ("store-17.tills --for 72h --reason x", "PATH=VALUE"),
            ("store-17.tills a=1 --for 72h", "--reason"),
            ("store-17.tills a=1 --reason x", "--permanent"),
            ("store-17.tills a=1 --for x --reason x", "duration"),
            ("store-17.tills a=1 --until soon --reason x", "time"),
            ("summer a=1 -l class!=store --permanent --reason x", "LABEL=VALUE"),
        ] {
            let refused = wanted(line, None).unwrap_err().report().unwrap();
            assert!(refused.contains(missing), "{line}: {refused}");
        }
    }

    #[test]
    fn existing_override_keeps_unnamed_fields() {
        let before = json!({
            "metadata": {"name": "store-17.tills", "resourceVersion": "7"},
            "spec": {"values": {"pos": {"replicas": 4, "mode": "x"}, "net": {"mtu": 1}}, "reason": "INC-42",
                "expiresAt": "2026-11-23T00:00:00Z", "expired": "2026-11-23T00:00:00Z", "owner": "retail"},
        });
        let made = wanted("store-17.tills pos.replicas=5 net.mtu- --permanent", Some(&before)).unwrap();
        assert_eq!(made["metadata"]["resourceVersion"], "7");
        assert_eq!(
            made["spec"],
            json!({"values": {"pos": {"replicas": 5, "mode": "x"}}, "reason": "INC-42", "permanent": true,
                "owner": "retail"})
        );
        let refused = wanted("store-17.tills pos.mode.x=1", Some(&before)).unwrap_err();
        assert!(refused.report().unwrap().contains("mode-"));
    }
}
