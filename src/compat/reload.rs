//! Configuration reload.

pub use crate::daemon::reload::{Remake, read_password_file};
