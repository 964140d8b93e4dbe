//! Adapts the page size to the API's speed. The API's response time grows with the number of entries in a page. Pure.

use std::time::Duration;

/// How long one request may take.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The factor between two page sizes.
const STEP: u8 = 5;
const SMALLEST: u8 = 2;
const INITIAL: u8 = 50;
const LARGEST: u8 = 250;

/// The number of entries to request in each page of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageSize(u8);

impl PageSize {
    pub(super) const INITIAL: Self = Self(INITIAL);

    pub(super) fn get(self) -> usize {
        self.0.into()
    }

    /// The size for the next list, after a page with this many entries has taken `elapsed`. A failed request has none.
    pub(super) fn after_page(self, entries: usize, elapsed: Duration) -> Self {
        if elapsed >= REQUEST_TIMEOUT {
            return Self((self.0 / STEP).max(SMALLEST));
        }
        // Only a full page shows how long a larger one would take.
        let has_room = entries >= self.get() && elapsed * STEP.into() < REQUEST_TIMEOUT / 2;
        if has_room { Self(self.0.saturating_mul(STEP).min(LARGEST)) } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of five attempts at a long list, if each entry takes this long.
    fn sizes(mut size: PageSize, millis_per_entry: u64) -> [usize; 5] {
        [(); 5].map(|()| {
            let requested = size.get();
            let needed = Duration::from_millis(millis_per_entry) * size.0.into();
            let entries = if needed < REQUEST_TIMEOUT { requested } else { 0 };
            size = size.after_page(entries, needed.min(REQUEST_TIMEOUT));
            requested
        })
    }

    #[test]
    fn the_size_settles_where_a_page_loads() {
        assert_eq!(sizes(PageSize::INITIAL, 1), [50, 250, 250, 250, 250]);
        assert_eq!(sizes(PageSize::INITIAL, 150), [50; 5]);
        assert_eq!(sizes(PageSize(LARGEST), 150), [250, 50, 50, 50, 50]);
        assert_eq!(sizes(PageSize::INITIAL, 4000), [50, 10, 2, 2, 2]);
        // After an outage, in which every request timed out.
        assert_eq!(sizes(PageSize(SMALLEST), 1), [2, 10, 50, 250, 250]);
    }

    #[test]
    fn a_short_list_does_not_raise_the_size() {
        assert_eq!(PageSize::INITIAL.after_page(3, Duration::ZERO), PageSize::INITIAL);
    }
}
