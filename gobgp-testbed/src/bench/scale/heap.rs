//! Reads the live allocations of a process from its memory, by walking the chunks of glibc's allocator.
//!
//! The shipped binary is static and stripped, so no profiler can attach to it. Its resident size also counts free
//! chunks, which hides a small leak.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result};

use crate::bench::TIMEOUT;
use crate::process::Process;
use crate::wait;

/// The value of `GLIBC_TUNABLES` that puts all chunks into one heap, and marks each as free as soon as it is. It also
/// overwrites freed memory, so that the unused part of a later allocation has no old text.
pub(super) const TUNABLES: &str = "glibc.malloc.arena_max=1:glibc.malloc.mmap_max=0:glibc.malloc.tcache_count=0:\
                                   glibc.malloc.mxfast=0:glibc.malloc.perturb=165";

/// Each chunk starts at a multiple of this, with two words. The second has its size, and flags in the lowest bits.
const ALIGNMENT: usize = 2 * WORD;
const WORD: usize = size_of::<usize>();
/// The flag that is set if the previous chunk is allocated.
const PREVIOUS_IN_USE: usize = 1;

/// A copy of the allocated chunks of a process that runs with [`TUNABLES`], with their headers.
pub(super) fn live_bytes(process: &Process) -> Result<Vec<u8>> {
    // The process may be stopped in the middle of an allocation.
    wait::until("a consistent heap", TIMEOUT, || {
        process.freeze()?;
        let heap = read_heap(process.pid());
        process.thaw()?;
        live_chunks(&heap?).context("its chunks do not add up")
    })
}

fn read_heap(pid: i32) -> Result<Vec<u8>> {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let mut bounds = Vec::new();
    for line in maps.lines().filter(|line| line.ends_with("[heap]")) {
        for address in line.split([' ', '-']).take(2) {
            bounds.push(u64::from_str_radix(address, 16)?);
        }
    }
    let (start, end) = bounds.first().zip(bounds.last()).context("the process has no heap")?;
    let mut heap = vec![0; usize::try_from(end - start)?];
    File::open(format!("/proc/{pid}/mem"))?.read_exact_at(&mut heap, *start)?;
    Ok(heap)
}

fn live_chunks(heap: &[u8]) -> Option<Vec<u8>> {
    /// A static program has its thread-local storage before the first chunk.
    const MAX_PREFIX: usize = 16 * 1024;
    (0..MAX_PREFIX).step_by(ALIGNMENT).find_map(|start| live_chunks_from(heap, start))
}

/// `None` unless the chunks from `start` on end with the heap. The last one is always free.
fn live_chunks_from(heap: &[u8], start: usize) -> Option<Vec<u8>> {
    let mut live = Vec::new();
    let mut previous: &[u8] = &[];
    let mut rest = heap.get(start..)?;
    while !rest.is_empty() {
        let header = usize::from_ne_bytes(*rest.get(WORD..)?.first_chunk()?);
        let size = header & !PREVIOUS_IN_USE;
        if size == 0 || !size.is_multiple_of(ALIGNMENT) {
            return None;
        }
        if header & PREVIOUS_IN_USE != 0 {
            // An allocation extends over the first word of the next chunk.
            let tail = if previous.is_empty() { &[] } else { rest.get(..WORD)? };
            live.extend(previous.iter().skip(WORD).chain(tail));
        }
        (previous, rest) = rest.split_at_checked(size)?;
    }
    if live.is_empty() { None } else { Some(live) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_allocated_chunks_count_and_a_torn_heap_has_no_result() {
        let chunk = |size: usize, flags: usize| {
            [&[0; WORD][..], &(size | flags).to_ne_bytes(), &vec![0; size - ALIGNMENT]].concat()
        };
        // The prefix, an allocated chunk, a free one, another allocated one, and the top.
        let heap = [vec![7; 64], chunk(32, 1), chunk(48, 1), chunk(96, 0), chunk(256, 1)].concat();
        assert_eq!(live_chunks(&heap).map(|live| live.len()), Some(32 + 96));
        assert_eq!(live_chunks(&heap[..heap.len() - ALIGNMENT]), None);
    }
}
