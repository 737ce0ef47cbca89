//! The membership of a fleet of stores, which its first store controls.

use std::collections::BTreeMap;
use std::path::Path;

use driftless_core::capability::Capability;

use super::{Store, name_of};
use crate::origin::now_ms;
use crate::{Access, Error, Invitation};

impl Store {
    /// Creates another store of the fleet in an empty directory, with a copy of this one's data.
    ///
    /// Both are writable, also while they are partitioned. Only the first store of a fleet can do this.
    pub fn replica(&self, dir: impl AsRef<Path>) -> Result<Self, Error> {
        let invitation = self.invite(name_of(dir.as_ref()))?;
        let copy = self.shared.standalone.as_ref().ok_or(Error::OfNode)?.options.join(dir, &invitation)?;
        self.sync(&copy)?;
        Ok(copy)
    }

    /// Enrols another store with access to everything, and returns its invitation for [`Store::join`] on any machine.
    ///
    /// Only the first store can do this.
    pub fn invite(&self, name: &str) -> Result<Invitation, Error> {
        self.enrol(name, None)
    }

    /// Enrols another store that replicates only some spaces, and may write only where it has [`Access::Write`].
    ///
    /// Every other store enforces both: it sends the device nothing else, and refuses its other writes. Only the first
    /// store can do this, and only while no member runs release 0.2.0, which would send the device everything.
    pub fn invite_to(&self, name: &str, spaces: &[(&str, Access)]) -> Result<Invitation, Error> {
        let mut granted = BTreeMap::new();
        for (space, access) in spaces {
            self.names().scope(space)?;
            let granted = granted.entry((*space).to_owned()).or_insert(*access);
            *granted = (*access).max(*granted);
        }
        self.require(Capability::SpaceRights)?;
        self.enrol(name, Some(granted))
    }

    fn enrol(&self, name: &str, spaces: Option<BTreeMap<String, Access>>) -> Result<Invitation, Error> {
        let mut identity = self.identity()?.new_member(name, spaces)?;
        let (newcomer, time_ms) = (identity.clone(), now_ms());
        identity.enrolment = self.member()?.write(move |member| member.enrol(&newcomer, time_ms))??;
        Ok(Invitation(identity))
    }

    /// Returns the names of all stores of the fleet, as far as this one knows.
    pub fn members(&self) -> Result<Vec<String>, Error> {
        let members = self.member()?.read(|member| member.roster.names().map(str::to_owned).collect());
        Ok(members?)
    }

    /// Removes the stores with a name from the fleet, such as one on a stolen device.
    ///
    /// Their writes that this store has received stay valid. All others are withdrawn at each store once it learns of
    /// the removal. Only the first store can do this.
    pub fn remove(&self, name: &str, reason: &str) -> Result<(), Error> {
        let (name, origin) = (name.to_owned(), self.origin(reason));
        self.member()?.write(move |member| member.remove(&name, &origin))?
    }

    /// Fails if a member is known to lack a capability.
    pub(crate) fn require(&self, capability: Capability) -> Result<(), Error> {
        let stores = self.read(move |home| home.lacking(capability))?;
        if stores.is_empty() {
            Ok(())
        } else {
            Err(Error::Unsupported { capability: capability.name(), stores })
        }
    }
}
