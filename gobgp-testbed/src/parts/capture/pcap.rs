//! Reads the pcap file that tcpdump is writing.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::headers::read;

/// The frames of a pcap file with nanosecond timestamps in native byte order, without an incomplete last frame.
pub(super) fn frames(file: &[u8]) -> Result<Vec<(Duration, &[u8])>> {
    const MAGIC: u32 = 0xa1b2_3c4d;
    const FILE_HEADER_LEN: usize = 24;

    let Some(mut rest) = file.get(FILE_HEADER_LEN..) else { return Ok(Vec::new()) };
    ensure!(read_native_u32(file, 0) == Some(MAGIC), "not a pcap file with nanosecond timestamps");

    let mut frames = Vec::new();
    while let Some(header) = RecordHeader::parse(rest) {
        let end = RecordHeader::LEN + usize::try_from(header.captured_len)?;
        let Some(frame) = rest.get(RecordHeader::LEN..end) else { break };
        frames.push((Duration::new(u64::from(header.seconds), header.nanos), frame));
        rest = rest.get(end..).unwrap_or_default();
    }
    Ok(frames)
}

/// The header of one frame in a pcap file.
struct RecordHeader {
    seconds: u32,
    nanos: u32,
    captured_len: u32,
}

impl RecordHeader {
    const LEN: usize = 16;

    fn parse(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            seconds: read_native_u32(bytes, 0)?,
            nanos: read_native_u32(bytes, 4)?,
            captured_len: read_native_u32(bytes, 8)?,
        })
    }
}

fn read_native_u32(bytes: &[u8], at: usize) -> Option<u32> {
    read(bytes, at).map(u32::from_ne_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_last_frame_is_skipped() {
        let mut file = 0xa1b2_3c4d_u32.to_ne_bytes().to_vec();
        file.extend([0; 20]);
        for field in [5u32, 7, 3, 3] {
            file.extend(field.to_ne_bytes());
        }
        assert_eq!(frames(&file).unwrap(), []);
        file.extend([1, 2, 3]);
        assert_eq!(frames(&file).unwrap(), [(Duration::new(5, 7), [1, 2, 3].as_slice())]);
    }
}
