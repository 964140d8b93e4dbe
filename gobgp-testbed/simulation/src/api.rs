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
    /// The Lease, if it exists.
    Read(Option<Record>),
    /// The Lease as stored.
    Written(Result<Record, WriteError>),
}

/// The API server. It stores only the Lease of the election.
#[derive(Clone, Debug, Default)]
pub(crate) struct Api {
    /// The Lease, if it exists.
    pub object: Option<Record>,
    /// The number of writes, which a restore sets back.
    revision: u64,
    /// How often it was restored.
    restores: u64,
}

/// An upper bound on the number of restores in a run.
const MAX_RESTORES: u64 = 64;

impl Api {
    /// Executes a request. An update succeeds only if it names the stored version.
    pub(crate) fn execute(&mut self, request: Request) -> Response {
        match (request, &self.object) {
            (Request::Get, object) => Response::Read(object.clone()),
            (Request::Create(_), Some(_)) => Response::Written(Err(WriteError::AlreadyExists)),
            (Request::Update(_), None) => Response::Written(Err(WriteError::NotFound)),
            (Request::Update(record), Some(object)) if record.version != object.version => {
                Response::Written(Err(WriteError::Conflict))
            }
            (Request::Create(record), None) => {
                let uid = format!("uid-{}", self.revision);
                Response::Written(Ok(self.store(Record { uid, ..record })))
            }
            (Request::Update(record), Some(_)) => Response::Written(Ok(self.store(record))),
        }
    }

    /// Stores `record` unconditionally, and returns it with its new version.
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
        *self = Self { restores: self.restores + 1, ..snapshot.clone() };
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The current resourceVersion. As in etcd, it goes back after a restore. Its low digits count the restores, so
    /// that none is reused: compare-and-swap could not detect that.
    pub(crate) fn version(&self) -> Version {
        Version((self.revision * MAX_RESTORES + self.restores % MAX_RESTORES).to_string())
    }
}
