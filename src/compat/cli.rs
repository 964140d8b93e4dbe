//! The command-line interface.

pub use crate::commands::cli::{Ask, CheckForm, Request, Wanted, What, main, parse};
