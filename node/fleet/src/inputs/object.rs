//! A profile, override, app or release as an input to resolution, with every variant that a site may run during
//! rollouts.

use std::collections::BTreeMap;
use std::sync::Arc;

use driftless_core::name::Kind;
use driftless_core::replica::View;
use driftless_core::resolve::moves::{REVISION_SLOT, RolloutMove, RolloutMoveState, RolloutMoves};
use driftless_core::resolve::{ObjectInput, revision};
use driftless_model::meta::RawResource;
use driftless_model::meta::ResourceMut;
use driftless_model::resources::app::RawAppChannels;
use driftless_model::resources::profile::{ProfileSpecMut, ProfileSpecView};
use serde_json::{Value, json};

use super::SiteFacts;
use super::pinned_revisions::deletion_target;

#[derive(Debug, Clone)]
pub(super) struct InputObject {
    pub(super) name: Arc<str>,
    pub(super) version: u64,
    /// The resource as stored, regardless of pins and rollouts.
    pub(super) written: Arc<Value>,
    /// The base variant, which sites outside any rollout run, as an object with the key `spec`.
    pub(super) root: Arc<Value>,
    pub(super) moving: Option<Arc<ObjectRollouts>>,
}

/// The rollout state of a profile or app.
#[derive(Debug)]
pub(super) struct ObjectRollouts {
    pub(super) moves: RolloutMoves,
    /// The target of each rollout step, by id: its input name, and an object with the key `spec`.
    targets: BTreeMap<String, (String, Arc<Value>)>,
}

impl InputObject {
    /// Wraps a resource as stored, ignoring pins and rollouts.
    pub(super) fn of(view: View) -> Self {
        Self {
            name: view.document.name().into(),
            version: view.version,
            written: Arc::clone(&view.resource),
            root: view.resource,
            moving: None,
        }
    }

    /// Wraps a resource as it applies to sites, resolving pins and rollout targets. `find` loads an earlier revision of
    /// a profile.
    pub(super) fn applying<E>(
        view: &View,
        mut find: impl FnMut(&str) -> Result<Arc<Value>, E>,
    ) -> Result<Self, E> {
        let mut object = Self::of(view.clone());
        let kind = view.document.kind();
        if !matches!(kind, Kind::Profile | Kind::App) || !view.spec().is_object() {
            return Ok(object);
        }
        let mut at = |wanted: &str| {
            if !wanted.is_empty() && !revision(view.spec()).starts_with(wanted) {
                let Some(mut retired) = deletion_target(&view.resource, wanted) else { return find(wanted) };
                ProfileSpecMut::new(&mut retired).pin(wanted);
                return Ok(Arc::new(json!({"spec": retired})));
            }
            let mut own = Arc::clone(&view.resource);
            if ProfileSpecView::of(&own).revision != wanted {
                ProfileSpecMut::new(ResourceMut::new(Arc::make_mut(&mut own)).spec()).pin(wanted);
            }
            Ok(own)
        };
        let moves = RolloutMoves::of(&view.resource);
        if kind == Kind::Profile {
            object.root = at(moves.base(REVISION_SLOT))?;
        } else {
            for channel in moves.slots_in_status() {
                RawAppChannels::set(Arc::make_mut(&mut object.root), channel, moves.base(channel));
            }
        }
        let mut targets = BTreeMap::new();
        for found in moves.counting() {
            let target = match (kind, found.state) {
                (Kind::App, RolloutMoveState::Undo) => {
                    if RawAppChannels::of(&object.root).contains(&found.slot) {
                        RawAppChannels::set(
                            Arc::make_mut(&mut object.root),
                            &found.slot,
                            moves.base(&found.slot),
                        );
                    }
                    continue;
                }
                (_, RolloutMoveState::Undo) => continue,
                (Kind::App, _) => {
                    (format!("{}/{}", object.name, found.slot), Arc::new(json!({"spec": found.to})))
                }
                _ => (object.name.to_string(), at(&found.to)?),
            };
            targets.insert(found.id.clone(), target);
        }
        object.moving = (!moves.all().is_empty()).then(|| Arc::new(ObjectRollouts { moves, targets }));
        Ok(object)
    }

    /// Returns the spec of the base variant.
    pub(super) fn spec(&self) -> &Value {
        RawResource::new(&self.root).spec()
    }

    /// Returns the base variant as a resolution input.
    pub(super) fn input(&self) -> ObjectInput<'_> {
        ObjectInput { name: &self.name, spec: self.spec() }
    }

    /// Returns the revision of a profile that a site runs.
    pub(super) fn input_at(&self, site: &SiteFacts) -> ObjectInput<'_> {
        self.targets_at(site).next().unwrap_or_else(|| self.input())
    }

    /// Returns the rollout targets that a site runs, at most one per slot.
    pub(super) fn targets_at(&self, site: &SiteFacts) -> impl Iterator<Item = ObjectInput<'_>> {
        self.moving.iter().flat_map(move |moving| {
            let ObjectRollouts { moves, targets } = &**moving;
            let is_run = |found: &&RolloutMove| {
                site.admitted(moves, &found.slot).is_some_and(|run| run.id == found.id)
            };
            let run = moves.counting().filter(is_run).filter_map(|found| targets.get(&found.id));
            run.map(|(name, root)| ObjectInput { name, spec: RawResource::new(root).spec() })
        })
    }

    /// Returns each spec that some site may run.
    pub(super) fn specs(&self) -> impl Iterator<Item = &Value> {
        let targets = self.moving.iter().flat_map(|moving| moving.targets.values().map(|(_, root)| root));
        [&self.root].into_iter().chain(targets).map(|root| RawResource::new(root).spec())
    }
}
