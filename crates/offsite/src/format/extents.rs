//! Encodes the extent map, which locates the units of a file in packs.

use etcd_file::protobuf_wire::{varint, write_varint};
use etcd_file::snapshot_trailer::SnapshotTrailer;

/// The size of a unit, the smallest part of a file that is uploaded. It equals etcd's database page
/// size on common hardware.
pub const UNIT_BYTES: usize = 4096;

/// Returns the stored length of a file, which excludes the SHA-256 trailer of a snapshot.
pub(crate) fn without_trailer(bytes: u64, is_snapshot: bool) -> u64 {
    match SnapshotTrailer::from_file_size(bytes) {
        SnapshotTrailer::Present { data_bytes } if is_snapshot => data_bytes,
        _ => bytes,
    }
}

/// A run of units that are consecutive both in the file and in a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackExtent {
    /// The first unit in the file.
    pub start: u64,
    pub units: u64,
    /// The index of the pack in the manifest.
    pub pack: u32,
    /// The first unit in the pack.
    pub offset: u64,
}

/// Builds the extent map of a file. The encoding is compact, because a large database has hundreds
/// of thousands of extents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtentMapBuilder {
    bytes: Vec<u8>,
    count: u64,
    /// The end of the last extent encoded in `bytes`.
    end: u64,
    open: Option<PackExtent>,
}

impl ExtentMapBuilder {
    /// Adds the next stored unit.
    pub fn push(&mut self, unit: u64, pack: u32, offset: u64) {
        if let Some(open) = &mut self.open
            && open.pack == pack
            && open.start + open.units == unit
            && open.offset + open.units == offset
        {
            open.units += 1;
            return;
        }
        self.close();
        self.open = Some(PackExtent {
            start: unit,
            units: 1,
            pack,
            offset,
        });
    }

    fn close(&mut self) {
        let Some(extent) = self.open.take() else {
            return;
        };
        let numbers = [
            extent.start.saturating_sub(self.end),
            extent.units,
            extent.pack.into(),
            extent.offset,
        ];
        for number in numbers {
            write_varint(&mut self.bytes, number);
        }
        self.end = extent.start + extent.units;
        self.count += 1;
    }

    /// Returns the encoded map and its number of extents.
    #[must_use]
    pub fn finish(mut self) -> (Vec<u8>, u64) {
        self.close();
        (self.bytes, self.count)
    }
}

/// Why the extent map of a manifest cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct InvalidExtents(pub(super) &'static str);

/// Decodes the next `count` extents, for a file of `units` units. `packs` holds the number of units
/// in each pack.
pub(super) fn read(
    map: &mut &[u8],
    count: u64,
    units: u64,
    packs: &[u64],
) -> Result<Vec<PackExtent>, InvalidExtents> {
    // An extent takes at least four bytes, so a wrong count cannot cause a large allocation.
    if count > map.len() as u64 / 4 {
        return Err(InvalidExtents("the extent map is truncated"));
    }
    let mut extents = Vec::with_capacity(usize::try_from(count).unwrap_or_default());
    let mut end = 0_u64;
    for _ in 0..count {
        let mut next = || -> Result<u64, InvalidExtents> {
            let (number, rest) =
                varint(map).ok_or(InvalidExtents("the extent map contains an invalid number"))?;
            *map = rest;
            Ok(number)
        };
        let (gap, length, pack, offset) = (next()?, next()?, next()?, next()?);
        let start = end
            .checked_add(gap)
            .ok_or(InvalidExtents("an extent lies outside the file"))?;
        end = start
            .checked_add(length)
            .filter(|end| *end <= units && length > 0)
            .ok_or(InvalidExtents("an extent lies outside the file"))?;
        let pack_units = usize::try_from(pack)
            .ok()
            .and_then(|pack| packs.get(pack))
            .ok_or(InvalidExtents(
                "an extent refers to a pack that is not in the manifest",
            ))?;
        let is_in_pack = offset
            .checked_add(length)
            .is_some_and(|end| end <= *pack_units);
        if !is_in_pack {
            return Err(InvalidExtents("an extent lies outside its pack"));
        }
        extents.push(PackExtent {
            start,
            units: length,
            pack: u32::try_from(pack).unwrap_or(u32::MAX),
            offset,
        });
    }
    Ok(extents)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn extent_map_round_trips(units in proptest::collection::vec(proptest::option::of((0..3_u32, 0..40_u64)), 0..300)) {
            let mut extents = ExtentMapBuilder::default();
            for (unit, stored) in (0..).zip(&units) {
                if let Some((pack, offset)) = stored {
                    extents.push(unit, *pack, *offset);
                }
            }
            let (map, count) = extents.finish();
            let mut rest = map.as_slice();
            let found = read(&mut rest, count, units.len() as u64, &[40; 3]).unwrap();
            prop_assert!(rest.is_empty());
            let mut back = vec![None; units.len()];
            for extent in found {
                for unit in 0..extent.units {
                    back[(extent.start + unit) as usize] = Some((extent.pack, extent.offset + unit));
                }
            }
            prop_assert_eq!(back, units);
        }

        #[test]
        fn arbitrary_bytes_never_panic(map: Vec<u8>, count in 0..100_u64) {
            if let Ok(extents) = read(&mut map.as_slice(), count, 50, &[10, 20]) {
                let last = extents.last().map_or(0, |extent| extent.start + extent.units);
                prop_assert!(last <= 50);
            }
        }
    }
}
