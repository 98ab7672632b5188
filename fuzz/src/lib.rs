//! Provides helpers for the fuzz targets.

use etcd_file::ScratchStorage;

/// Creates in-memory scratch space.
pub fn scratch() -> std::io::Result<Box<dyn ScratchStorage>> {
    Ok(Box::new(Vec::<u8>::new()))
}

/// Gives both meta pages a valid checksum, since no fuzzer would find one. Assumes 1 KiB pages.
pub fn fix_checksums(file: &mut [u8]) {
    fix_checksum(file);
    if let Some(page) = file.get_mut(1024..) {
        fix_checksum(page);
    }
}

fn fix_checksum(page: &mut [u8]) {
    let Some(meta) = page.get_mut(16..80) else {
        return;
    };
    let checksum = meta[..56]
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    meta[56..].copy_from_slice(&checksum.to_le_bytes());
}
