//! Unmaps the pages of the executable that startup has touched, so that only those still in use stay mapped.
//!
//! Startup reads the whole relocation table and runs a lot of code only once. Unmapped pages stay in the page cache,
//! and the kernel maps them again on the next access. Under memory pressure, they are easier to reclaim.

use std::ops::Range;

/// Call this once, after startup. Repeating it would only cause page faults for the pages that are in use.
pub fn unmap() {
    let Ok(smaps) = std::fs::read_to_string("/proc/self/smaps") else { return };
    for range in clean_ranges(&smaps, unmap as fn() as usize) {
        // SAFETY: the range is an unmodified, read-only mapping of the executable that lasts as long as the process, so
        // the next access reads the same bytes from the file. If the call fails, the pages just stay mapped.
        unsafe {
            libc::madvise(range.start as *mut libc::c_void, range.len(), libc::MADV_DONTNEED)
        };
    }
}

struct Mapping<'a> {
    range: Range<usize>,
    device: &'a str,
    inode: u64,
    /// Whether the contents can differ from the file, for example because a debugger has set a breakpoint.
    may_be_modified: bool,
}

/// Returns the unmodified mappings of the file that contains `code_address`, up to and including its code. Linkers put
/// the relocated data after the code. That data is read-only but modified, and must be kept even in a sandbox whose
/// `smaps` does not count modified pages.
fn clean_ranges(smaps: &str, code_address: usize) -> Vec<Range<usize>> {
    let mut mappings: Vec<Mapping<'_>> = Vec::new();
    for line in smaps.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match (fields.as_slice(), mappings.last_mut()) {
            (["Anonymous:" | "Swap:", size, _], Some(last)) => last.may_be_modified |= *size != "0",
            _ => mappings.extend(parse_mapping(&fields)),
        }
    }
    let code = mappings.iter().find(|it| it.range.contains(&code_address) && it.inode != 0);
    let Some(code) = code else { return Vec::new() };
    mappings
        .iter()
        .filter(|it| (it.device, it.inode) == (code.device, code.inode))
        .filter(|it| it.range.end <= code.range.end && !it.may_be_modified)
        .map(|it| it.range.clone())
        .collect()
}

fn parse_mapping<'a>(fields: &[&'a str]) -> Option<Mapping<'a>> {
    let [addresses, permissions, _offset, device, inode, ..] = fields else { return None };
    let (start, end) = addresses.split_once('-')?;
    Some(Mapping {
        range: usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?,
        device,
        inode: inode.parse().ok()?,
        may_be_modified: permissions.contains('w'),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn selects_only_unmodified_mappings_of_the_executable() {
        let smaps = "\
            10-20 r--p 0 fe:00 8 /libc.so\n\
            20-30 r--p 0 fe:00 7 /kactor (deleted)\nAnonymous: 0 kB\nSwap: 0 kB\nVmFlags: rd mr mw me sd\n\
            30-40 r-xp 0 fe:00 7 /kactor (deleted)\nAnonymous: 4 kB\nSwap: 0 kB\n\
            40-50 r-xp 0 fe:00 7 /kactor (deleted)\nAnonymous: 0 kB\nSwap: 4 kB\n\
            50-60 rw-p 0 fe:00 7 /kactor (deleted)\n\
            60-70 r-xp 0 fe:00 7 /kactor (deleted)\n\
            70-80 r--p 0 fe:00 7 /kactor (deleted)\n\
            80-90 r-xp 0 00:00 0\n";
        assert_eq!(clean_ranges(smaps, 0x65), [0x20..0x30, 0x60..0x70]);
        // A compressed executable runs from anonymous memory.
        assert!(clean_ranges(smaps, 0x85).is_empty());
    }

    #[test]
    fn unmapped_page_is_mapped_again_when_it_is_read() {
        let smaps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let header = clean_ranges(&smaps, unmap as fn() as usize)[0].start;
        // SAFETY: the executable's first mapping is readable.
        let read_magic = || unsafe { (header as *const [u8; 4]).read_volatile() };
        // SAFETY: sysconf has no preconditions.
        let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs();
        let page_table = std::fs::File::open("/proc/self/pagemap").unwrap();
        // Another test's thread may touch the page at any time.
        let was_unmapped = (0..100).any(|_| {
            read_magic();
            unmap();
            let mut entry = [0; 8];
            page_table.read_exact_at(&mut entry, header as u64 / page_bytes * 8).unwrap();
            u64::from_ne_bytes(entry) >> 63 == 0
        });
        assert!(was_unmapped);
        assert_eq!(&read_magic(), b"\x7fELF");
    }
}
