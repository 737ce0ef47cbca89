//! Cost of resolving and explaining the configurations of many sites, and of computing a profile change's impact.
//!
//! The functions are called directly on in-memory documents, without a store or an API. Everything runs on one thread,
//! except the impact computation, which uses as many threads as the API does.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use driftless::threads::Threads;
use driftless_core::resolve::{
    Impact, Inputs, ObjectInput, ResolutionStatus, SelectorIndex, SelectorReach, SiteAttributes, SiteInput,
    explain, impact, resolve,
};
use serde_json::{Value, json};

use crate::options::BenchOptions;
use crate::report::Section;
use crate::report::samples::Samples;
use crate::rig::process::resident;

/// Number of paths that each profile sets.
const PATHS: usize = 20;
const CLASSES: usize = 9;
const COUNTRIES: usize = 20;
const MIB: f64 = (1 << 20) as f64;

/// Times resolution, `why` and impact analysis in a namespace with many sites, profiles and overrides.
pub(crate) fn measure(options: &BenchOptions) -> anyhow::Result<Section> {
    let (sites, profiles, overrides) = options.size((300, 100, 100), (10_000, 100, 1_000));
    let before_bytes = resident(std::process::id())?.anonymous as f64;
    let fleet = GeneratedNamespace::new(sites, profiles, overrides);
    let namespace = fleet.namespace();
    let fleet_bytes = resident(std::process::id())?.anonymous as f64 - before_bytes;
    let about = format!(
        "{sites} sites, {profiles} profiles of {PATHS} paths, {overrides} overrides, a tenth of them with a selector"
    );
    let mut section = Section::new("resolve", about);
    let inputs: Vec<Inputs<'_>> = (0..sites).map(|site| fleet.inputs(&namespace, site)).collect();

    let every = timed(&fleet.sites, |at| {
        ensure!(resolve(&inputs[at]).failed.is_none(), "site {at} does not resolve");
        Ok(())
    })?;
    section.distribution("full resolution of one site", &every, "ms");
    let all = fleet.all();
    let alone = timed(&fleet.sites, |at| {
        black_box(resolve(&Inputs { site: inputs[at].site, ..all.clone() }));
        Ok(())
    })?;
    section.distribution("full resolution of one site, every selector read anew", &alone, "ms");
    let why = timed(&fleet.sites, |at| explain(&inputs[at], "base.p3").map(drop).context("why"))?;
    section.distribution("why of one path", &why, "ms");

    for (what, profile) in [("of all sites", 0), ("of a class", 1), ("of a country", 1 + CLASSES)] {
        let change = ProfileChangeImpact::of(&fleet, profile)?;
        section.figure(format!("a changed profile {what}: sites that it touches"), change.touched as f64, "");
        section.figure(format!("a changed profile {what}: sites that change"), change.changed as f64, "");
        section.figure(format!("a changed profile {what}: paths that change"), change.paths as f64, "");
        section.figure(
            format!("a changed profile {what}: paths that exceptions mask"),
            change.masked as f64,
            "",
        );
        section.figure(
            format!("a changed profile {what}: finding the sites"),
            ms(change.selection_time),
            "ms",
        );
        section.figure(
            format!("a changed profile {what}: blast radius over all sites"),
            ms(change.comparing),
            "ms",
        );
    }
    section.figure("documents and their selectors, heap", fleet_bytes / MIB, "MiB");
    Ok(section)
}

fn timed<T>(sites: &[T], mut work: impl FnMut(usize) -> anyhow::Result<()>) -> anyhow::Result<Samples> {
    let mut times = vec![];
    for at in 0..sites.len().min(2_000) {
        let begun = Instant::now();
        work(at)?;
        times.push(ms(begun.elapsed()));
    }
    Ok(times.into_iter().collect())
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Size and computation time of the impact of changing one value in a profile.
struct ProfileChangeImpact {
    touched: usize,
    changed: usize,
    paths: usize,
    masked: usize,
    selection_time: Duration,
    comparing: Duration,
}

impl ProfileChangeImpact {
    /// Changes one path of the profile, and measures the impact.
    fn of(fleet: &GeneratedNamespace, profile: usize) -> anyhow::Result<Self> {
        let mut after = fleet.clone();
        let values = &mut after.profiles[profile].1["values"];
        let (_, tree) = values.as_object_mut().and_then(|map| map.iter_mut().next()).context("a tree")?;
        tree["p3"] = json!("changed");
        let old = fleet.namespace();
        let new = after.namespace();
        let begun = Instant::now();
        let reaches =
            [&fleet.profiles, &after.profiles].map(|list| SelectorReach::of_profile(&list[profile].1));
        let mut touched = vec![];
        for site in 0..fleet.sites.len() {
            let inputs = fleet.bare(site);
            let subject = SiteAttributes::of(&inputs).context("a site that can be read")?;
            if reaches.iter().any(|reach| reach.includes(&subject)) {
                touched.push(site);
            }
        }
        let selection_time = begun.elapsed();
        let parts = Threads::default().spread(&touched, |sites| {
            let impact = |site: &usize| impact(&fleet.inputs(&old, *site), &fleet.inputs(&new, *site));
            sites.iter().map(impact).collect::<Vec<Impact>>()
        });
        let mut change = Self {
            touched: touched.len(),
            changed: 0,
            paths: 0,
            masked: 0,
            selection_time,
            comparing: selection_time,
        };
        for found in parts.into_iter().flatten() {
            ensure!(found.after == ResolutionStatus::Resolved, "a site does not resolve");
            change.changed += usize::from(!found.is_none());
            change.paths += found.paths.len();
            change.masked += found.masked.len();
        }
        change.comparing = begun.elapsed();
        Ok(change)
    }
}

type NamedSpecs = Vec<(String, Value)>;

/// An in-memory namespace of generated sites, profiles and overrides.
#[derive(Clone)]
struct GeneratedNamespace {
    sites: Vec<(String, BTreeMap<String, String>, Value)>,
    profiles: NamedSpecs,
    overrides: NamedSpecs,
}

impl GeneratedNamespace {
    /// Generates the namespace. One profile selects all sites, some select a class or a country, and the rest select
    /// hardware. A tenth of the overrides have a selector.
    fn new(sites: usize, profiles: usize, overrides: usize) -> Self {
        let label = |key: &str, number: usize| (key.to_owned(), number.to_string());
        let site = |number: usize| {
            let labels = [
                label("class", number % CLASSES),
                label("country", number / 7 % COUNTRIES),
                label("hardware", number / 3 % profiles.saturating_sub(1 + CLASSES + COUNTRIES).max(1)),
            ];
            (
                crate::rig::fleet::site(number),
                labels.into(),
                json!({"region": "eu", "vars": {"tills": number % 9}}),
            )
        };
        let profile = |number: usize| {
            let (tree, priority, selector) = match number {
                0 => ("base", 100, json!({"matchAll": true})),
                n if n <= CLASSES => ("class", 200, labelled("class", n - 1)),
                n if n <= CLASSES + COUNTRIES => ("country", 300, labelled("country", n - 1 - CLASSES)),
                n => ("hardware", 400, labelled("hardware", n - 1 - CLASSES - COUNTRIES)),
            };
            let mut values: BTreeMap<String, Value> = (0..PATHS)
                .map(|path| (format!("p{path}"), json!(format!("{tree} {number} {path}"))))
                .collect();
            values.insert("p1".into(), json!("${tills}"));
            let variable = json!({"name": "tills", "type": "integer", "default": 2, "min": 0, "max": 40});
            let spec = json!({
                "priority": priority,
                "selector": selector,
                "values": {tree: values},
                "variables": [variable],
                "enforced": [format!("{tree}.p0")],
            });
            (format!("profile-{number}"), spec)
        };
        let exception = |number: usize| {
            let values = json!({"base": {"p3": "exception"}, "class": {"p4": number}});
            let spec = json!({"values": values, "reason": "a second till", "permanent": true});
            match number % 10 {
                0 => {
                    let mut spec = spec;
                    spec["selector"] = json!({"matchLabels": {
                        "class": (number / 10 % CLASSES).to_string(),
                        "country": (number / 10 % COUNTRIES).to_string(),
                    }});
                    (format!("exception-{number}"), spec)
                }
                _ => (format!("{}.exception", crate::rig::fleet::site(number * 7 % sites)), spec),
            }
        };
        let mut exceptions: BTreeMap<String, Value> = BTreeMap::new();
        exceptions.extend((0..overrides).map(exception));
        Self {
            sites: (0..sites).map(site).collect(),
            profiles: (0..profiles).map(profile).collect(),
            overrides: exceptions.into_iter().collect(),
        }
    }

    fn namespace(&self) -> SelectorIndex<'_> {
        SelectorIndex::new(objects(&self.profiles), objects(&self.overrides), vec![], vec![])
    }

    fn site(&self, number: usize) -> SiteInput<'_> {
        let (name, labels, spec) = &self.sites[number];
        SiteInput { namespace: "acme", name, labels, spec }
    }

    fn inputs<'a>(&'a self, namespace: &SelectorIndex<'a>, site: usize) -> Inputs<'a> {
        namespace.inputs(self.site(site), BTreeMap::new())
    }

    /// Returns the inputs of site 0 with every profile and override, without preselecting those that match.
    fn all(&self) -> Inputs<'_> {
        Inputs { profiles: objects(&self.profiles), overrides: objects(&self.overrides), ..self.bare(0) }
    }

    /// Returns the inputs of a site with no profiles or overrides.
    fn bare(&self, site: usize) -> Inputs<'_> {
        let nothing = || Vec::new();
        let site = self.site(site);
        let claims = BTreeMap::new();
        Inputs {
            site,
            profiles: nothing(),
            overrides: nothing(),
            apps: nothing(),
            releases: nothing(),
            claims,
        }
    }
}

fn labelled(key: &str, number: usize) -> Value {
    json!({"matchLabels": {key: number.to_string()}})
}

fn objects(list: &NamedSpecs) -> Vec<ObjectInput<'_>> {
    list.iter().map(|(name, spec)| ObjectInput { name, spec }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_change_affects_one_path_at_each_selected_site() {
        let fleet = GeneratedNamespace::new(180, 100, 100);
        let base = ProfileChangeImpact::of(&fleet, 0).expect("sites that resolve");
        assert_eq!((base.touched, base.paths + base.masked), (180, 180));
        assert!(base.masked > 0 && base.changed == base.paths);
        let class = ProfileChangeImpact::of(&fleet, 1).expect("sites that resolve");
        assert_eq!((class.touched, class.paths), (180 / CLASSES, 180 / CLASSES));
    }
}
