//! The simulated API server: one object with compare-and-swap and snapshots.

use vipcast::election::elector::WriteError;
use vipcast::election::record::{Record, Version};

/// A request of a candidate.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Get,
    Create(Record),
    Update(Record),
}

/// The server's response.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    Got(Option<Record>),
    Wrote(Result<Record, WriteError>),
}

/// The state of the only Lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct Api {
    pub object: Option<Record>,
    revision: u64,
    /// How often it was restored.
    restored: u64,
}

/// An upper bound on the number of restores in a run.
const RESTORES: u64 = 64;

impl Api {
    pub(crate) fn perform(&mut self, request: Request) -> Response {
        match (request, &self.object) {
            (Request::Get, object) => Response::Got(object.clone()),
            (Request::Create(_), Some(_)) => Response::Wrote(Err(WriteError::AlreadyExists)),
            (Request::Update(_), None) => Response::Wrote(Err(WriteError::NotFound)),
            (Request::Update(record), Some(object)) if record.version != object.version => {
                Response::Wrote(Err(WriteError::Conflict))
            }
            (Request::Create(record), None) => {
                let uid = format!("uid-{}", self.revision);
                Response::Wrote(Ok(self.store(Record { uid, ..record })))
            }
            (Request::Update(record), Some(_)) => Response::Wrote(Ok(self.store(record))),
        }
    }

    pub(crate) fn store(&mut self, record: Record) -> Record {
        self.revision += 1;
        let stored = Record { version: self.version(), ..record };
        self.object = Some(stored.clone());
        stored
    }

    pub(crate) fn delete(&mut self) {
        self.revision += 1;
        self.object = None;
    }

    /// Reverts to `snapshot`, and continues from its revision.
    pub(crate) fn restore(&mut self, snapshot: &Self) {
        *self = Self { restored: self.restored + 1, ..snapshot.clone() };
    }

    /// Counts writes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The current resourceVersion. A restored etcd counts from the snapshot again. The model never reuses a version,
    /// because compare-and-swap cannot detect that.
    pub(crate) fn version(&self) -> Version {
        Version((self.revision * RESTORES + self.restored % RESTORES).to_string())
    }
}
