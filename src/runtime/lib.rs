//! What every driver needs from the process: the clock, channels, supervised tasks, files and memory.
//!
//! It knows no protocol, and does not configure the network.

#[cfg(any(test, feature = "testing"))]
pub mod captured_log;
pub mod clock;
pub mod files;
pub mod memory;
pub mod publish;
pub mod publisher;
pub mod sandbox;
pub mod tasks;
