//! The route attributes that rank one owner against another.

use crate::base::vip::Preference;

/// The attributes that make routers prefer the newest owner over a stale route: each term has a lower MED and, for
/// iBGP, a higher LOCAL_PREF. Terms are roughly Unix seconds, which fit in 32 bits until 2106 and then saturate.
/// `prepend` comes from the AS-path fence.
pub(crate) fn term_preference(term: u64, prepend: u8) -> Preference {
    let term = u32::try_from(term).unwrap_or(u32::MAX);
    Preference { med: Some(u32::MAX - term), local_pref: Some(term), prepend }
}

/// Attributes that lose to any owner's route on MED, LOCAL_PREF and AS path length.
pub(crate) const fn worst_preference(prepend: u8) -> Preference {
    Preference { med: Some(u32::MAX), local_pref: Some(0), prepend }
}
