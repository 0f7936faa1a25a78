//! The totals that `GET /system/df` has from API 1.52, computed from the lists of the earlier versions.
//!
//! The response keeps those lists in every version, for programs that negotiate the version or send none.

use serde::Serialize;

use crate::types::{BuildCacheRecord, ContainerSummary, DiskUsage, ImageSummary, Volume};

/// The lists, and the totals of each list that was requested.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DiskTotals<'a> {
    #[serde(flatten)]
    lists: &'a DiskUsage,
    #[serde(skip_serializing_if = "Option::is_none")]
    image_usage: Option<Totals<'a, ImageSummary>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    container_usage: Option<Totals<'a, ContainerSummary>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    volume_usage: Option<Totals<'a, Volume>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    build_cache_usage: Option<Totals<'a, BuildCacheRecord>>,
}

/// Sizes are in bytes.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Totals<'a, T> {
    active_count: usize,
    total_count: usize,
    reclaimable: i64,
    total_size: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    items: Option<&'a [T]>,
}

/// What one object adds to the totals.
struct Footprint {
    is_active: bool,
    /// The bytes that removing the object would free. Negative if unknown.
    size: i64,
}

impl<'a> DiskTotals<'a> {
    /// With `verbose`, each total repeats its list as `Items`.
    pub(super) fn new(lists: &'a DiskUsage, verbose: bool) -> Self {
        let mut image_usage = add_up(lists.images.as_deref(), image, verbose);
        if let Some(totals) = &mut image_usage {
            // The footprints leave out the layers that images share.
            totals.total_size = lists.layers_size;
        }
        Self {
            lists,
            image_usage,
            container_usage: add_up(lists.containers.as_deref(), container, verbose),
            volume_usage: add_up(lists.volumes.as_deref(), volume, verbose),
            build_cache_usage: add_up(lists.build_cache.as_deref(), cache_record, verbose),
        }
    }
}

fn add_up<T>(items: Option<&[T]>, measure: fn(&T) -> Footprint, verbose: bool) -> Option<Totals<'_, T>> {
    let items = items?;
    let mut totals = Totals {
        active_count: 0,
        total_count: items.len(),
        reclaimable: 0,
        total_size: 0,
        items: verbose.then_some(items),
    };
    for footprint in items.iter().map(measure) {
        let size = footprint.size.max(0);
        totals.total_size = totals.total_size.saturating_add(size);
        if footprint.is_active {
            totals.active_count += 1;
        } else {
            totals.reclaimable = totals.reclaimable.saturating_add(size);
        }
    }
    Some(totals)
}

fn image(image: &ImageSummary) -> Footprint {
    Footprint {
        is_active: image.containers > 0,
        size: image.size - image.shared_size.max(0),
    }
}

fn container(container: &ContainerSummary) -> Footprint {
    Footprint {
        is_active: matches!(container.state.as_str(), "running" | "paused" | "restarting"),
        size: container.size_rw,
    }
}

fn volume(volume: &Volume) -> Footprint {
    let usage = volume.usage_data.as_ref();
    Footprint {
        is_active: usage.is_some_and(|usage| usage.ref_count > 0),
        size: usage.map_or(0, |usage| usage.size),
    }
}

fn cache_record(record: &BuildCacheRecord) -> Footprint {
    Footprint {
        is_active: record.in_use,
        size: if record.shared { 0 } else { record.size },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::types::decode;

    #[test]
    fn totals_stand_beside_the_lists() {
        let lists = br#"{"LayersSize":12,
            "Images":[{"Size":9,"SharedSize":4,"Containers":2},{"Size":7,"SharedSize":4}],
            "Containers":[{"State":"paused","SizeRw":1},{"State":"exited","SizeRw":2}],
            "Volumes":[{"UsageData":{"RefCount":1,"Size":5}},{"UsageData":{"RefCount":0,"Size":-1}}],
            "BuildCache":[{"InUse":true,"Size":6},{"Shared":true,"Size":8}]}"#;
        let lists: DiskUsage = decode(lists).unwrap();
        let brief = json!(DiskTotals::new(&lists, false));
        let verbose = json!(DiskTotals::new(&lists, true));
        for (totals, list, size, reclaimable) in [
            ("ImageUsage", "Images", 12, 3),
            ("ContainerUsage", "Containers", 3, 2),
            ("VolumeUsage", "Volumes", 5, 0),
            ("BuildCacheUsage", "BuildCache", 6, 0),
        ] {
            let expected = json!({ "ActiveCount": 1, "TotalCount": 2, "Reclaimable": reclaimable, "TotalSize": size });
            assert_eq!(brief[totals], expected, "{totals}");
            assert!(verbose[list].is_array(), "{list}");
            assert_eq!(verbose[totals]["Items"], brief[list], "{list}");
        }
    }
}
