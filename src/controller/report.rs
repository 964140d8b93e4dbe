//! Tells users about their Services: in the status, in Events and in `vipcast check`.

mod diagnosis;
pub(crate) mod events;
pub(super) mod neighbours;
pub(super) mod reported_vips;
pub(super) mod status;
pub mod usage;

pub use self::diagnosis::DrainSurvey;
