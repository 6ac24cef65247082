//! What the routes work with, and the services that only they use.
//!
//! Uses [`crate::control`] and [`crewlet_cluster`]. Tests: named in each module.

pub(crate) mod charges;
pub(crate) mod leases;
pub(crate) mod views;

use crewlet_cluster::backup::Site;
use crewlet_cluster::members::Members;

use self::charges::Charges;
use self::leases::Leases;
use crate::control::{Control, Dependencies};

/// The services of the API. It gets them whole, and loses them together.
pub(crate) struct Services {
    pub(super) site: Site,
    /// `None` on a node without a cluster.
    pub(super) members: Option<Members>,
    pub(super) control: Option<Control>,
    pub(super) clients: Option<Clients>,
}

/// The leases and charges of HTTP clients.
#[derive(Clone)]
pub(super) struct Clients {
    pub(super) leases: Leases,
    pub(super) charges: Charges,
}

impl Services {
    /// Enough to finish a restore, which the control plane waits for.
    pub(crate) fn for_restore(site: Site, members: Option<Members>) -> Services {
        Services { site, members, control: None, clients: None }
    }

    pub(crate) fn all(control: Control, members: Option<Members>) -> Services {
        let Dependencies { env, fleet_store, local, keyring, runtime } = control.deps().clone();
        let charges = Charges::new(env.clone(), fleet_store.clone(), runtime);
        let clients = Some(Clients { leases: Leases::new(env.clone(), fleet_store.clone()), charges });
        Services {
            site: Site { env, fleet_store, local: Some(local), keyring },
            members,
            control: Some(control),
            clients,
        }
    }
}
