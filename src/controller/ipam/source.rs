//! Follows the declared pools, whichever objects declare them.

use std::sync::Arc;

use super::pool::Pool;
use super::pools::Pools;
use crate::base::publish::{Closed, Receiver};
use crate::controller::model::Model;

/// A subscription to the pools.
#[derive(Clone, Debug)]
pub(crate) enum PoolSource {
    ConfigMap(Receiver<Pool>),
    /// The value is `None` until the objects have been listed.
    Objects(Receiver<Option<Model>>),
}

impl PoolSource {
    /// The current pools, which count as seen. `None` if they are not known yet.
    pub(crate) fn get_and_update(&mut self) -> Option<Pools> {
        match self {
            Self::ConfigMap(pool) => Some(Pools::ConfigMap(pool.get_and_update())),
            Self::Objects(model) => Option::clone(&model.get_and_update()).map(Arc::new).map(Pools::Objects),
        }
    }

    /// Waits for a change. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), Closed> {
        match self {
            Self::ConfigMap(pool) => pool.changed().await,
            Self::Objects(model) => model.changed().await,
        }
    }
}
