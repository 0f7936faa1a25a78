//! Parses image manifests and indexes from registries and archives.
//!
//! No I/O. The OCI and Docker formats map to the same types. A document that could be read as both a manifest and an
//! index is rejected.

use std::collections::BTreeMap;

use oci_spec::image as oci;
use serde::Deserialize;
use shoal_syntax::go_json::decode_reply;

use super::{digest::Digest, error::ImageError, json::string_map, limits, platform::Platform, record::Descriptor};

/// Accepted media types, in order of preference.
pub(super) const MEDIA_TYPES: [&str; 4] = [
    OCI_INDEX,
    "application/vnd.docker.distribution.manifest.list.v2+json",
    OCI_MANIFEST,
    DOCKER_MANIFEST,
];
pub(super) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(super) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub(super) const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// The document that a tag or digest resolves to.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Document {
    Index(Vec<IndexEntry>),
    Manifest(Manifest),
}

/// An image for one platform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) config: Descriptor,
    /// Bottom layer first.
    pub(super) layers: Vec<Descriptor>,
}

/// One entry of an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub(super) descriptor: Descriptor,
    pub(super) platform: Option<Platform>,
    pub(super) annotations: BTreeMap<String, String>,
}

/// The fields of both kinds of document. `oci::ImageManifest` would reject an image whose `layers` is null or missing,
/// and neither it nor `oci::ImageIndex` notices a document that is both.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawDocument {
    #[serde(default)]
    schema_version: u32,
    media_type: Option<String>,
    config: Option<RawDescriptor>,
    layers: Option<Vec<RawDescriptor>>,
    manifests: Option<Vec<RawDescriptor>>,
}

/// `oci::Descriptor` would reject a missing media type or an incomplete platform, both of which Docker accepts.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawDescriptor {
    media_type: Option<oci::MediaType>,
    digest: oci::Digest,
    size: u64,
    platform: Option<RawPlatform>,
    #[serde(default, deserialize_with = "string_map")]
    annotations: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
struct RawPlatform {
    os: Option<oci::Os>,
    architecture: Option<oci::Arch>,
    variant: Option<String>,
}

impl Document {
    /// Parses a document. `media_type` comes from the Content-Type header or descriptor, and may be empty.
    pub(super) fn parse(bytes: &[u8], media_type: &str) -> Result<Self, ImageError> {
        let invalid = |reason: String| ImageError::malformed("manifest", reason);
        let wire: RawDocument = decode_reply(bytes).map_err(|error| invalid(error.to_string()))?;
        let declared_type = wire.media_type.as_deref().unwrap_or(media_type);
        let has_schema_1_type = declared_type.contains("manifest.v1+") && declared_type.contains("docker");
        if wire.schema_version == 1 || has_schema_1_type {
            return Err(invalid(
                "it uses the obsolete Docker schema 1; push the image again with a current tool".into(),
            ));
        }
        if wire.schema_version != 2 {
            return Err(invalid(format!("its schemaVersion is {}, not 2", wire.schema_version)));
        }
        match (wire.config, wire.layers, wire.manifests) {
            (None, None, Some(entries)) => {
                if entries.len() > limits::INDEX_ENTRIES_MAX {
                    let limit = format!("{} entries", limits::INDEX_ENTRIES_MAX);
                    return Err(ImageError::TooLarge {
                        what: "manifest list",
                        limit,
                    });
                }
                Ok(Self::Index(
                    entries.into_iter().map(index_entry).collect::<Result<_, _>>()?,
                ))
            }
            (Some(config), layers, None) => {
                let layers = layers.unwrap_or_default();
                if layers.len() > limits::LAYERS_MAX {
                    return Err(ImageError::TooLarge {
                        what: "image",
                        limit: format!("{} layers", limits::LAYERS_MAX),
                    });
                }
                let layers = layers.iter().map(descriptor).collect::<Result<_, _>>()?;
                Ok(Self::Manifest(Manifest {
                    config: descriptor(&config)?,
                    layers,
                }))
            }
            _ => Err(invalid(
                "it is neither an image (config, layers) nor an index (manifests)".into(),
            )),
        }
    }
}

/// Converts to the stored form. Fails if the digest uses an algorithm that the store cannot verify.
fn descriptor(wire: &RawDescriptor) -> Result<Descriptor, ImageError> {
    let digest = wire.digest.to_string().parse::<Digest>();
    let digest = digest.map_err(|error| ImageError::malformed("manifest", error.to_string()))?;
    let media_type = wire.media_type.as_ref().map(ToString::to_string).unwrap_or_default();
    Ok(Descriptor {
        media_type,
        digest,
        size: wire.size,
    })
}

fn index_entry(wire: RawDescriptor) -> Result<IndexEntry, ImageError> {
    let descriptor = descriptor(&wire)?;
    let platform = wire.platform.map(|platform| Platform {
        os: platform.os.map(|os| os.to_string()).unwrap_or_default(),
        architecture: platform
            .architecture
            .map(|architecture| architecture.to_string())
            .unwrap_or_default(),
        variant: platform.variant.unwrap_or_default(),
    });
    Ok(IndexEntry {
        descriptor,
        platform,
        annotations: wire.annotations,
    })
}

/// Returns the index entry that best matches a platform. Failing that, it returns an entry without a platform, and then
/// the best entry for the 32-bit platform whose programs `wanted` can run.
pub(super) fn choose<'a>(entries: &'a [IndexEntry], wanted: &Platform) -> Result<&'a IndexEntry, ImageError> {
    best_match(entries, wanted)
        // Single-image archives may omit the platform.
        .or_else(|| {
            entries
                .iter()
                .find(|entry| entry.is_image() && entry.platform.is_none())
        })
        .or_else(|| best_match(entries, &wanted.compatible_32_bit()?))
        .ok_or_else(|| ImageError::NoPlatform(wanted.clone()))
}

/// Returns the image whose platform fits `wanted` best, or the first of several that fit equally well.
fn best_match<'a>(entries: &'a [IndexEntry], wanted: &Platform) -> Option<&'a IndexEntry> {
    let images = entries.iter().filter(|entry| entry.is_image());
    let ranked = images.filter_map(|entry| {
        let platform = entry.platform.as_ref()?;
        wanted.rank(platform).map(|rank| (rank, entry))
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, entry)| entry)
}

impl IndexEntry {
    /// Returns whether the entry is an image rather than an attestation.
    pub(super) fn is_image(&self) -> bool {
        let is_attestation = self.annotations.contains_key("vnd.docker.reference.type");
        let media_type = self.descriptor.media_type.as_str();
        !is_attestation && (media_type.is_empty() || MEDIA_TYPES.contains(&media_type))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entry(name: &str, os: &str, architecture: &str) -> serde_json::Value {
        json!({"mediaType": MEDIA_TYPES[2], "digest": Digest::sha256(name.as_bytes()), "size": 1, "platform": {"os": os, "architecture": architecture}})
    }

    #[test]
    fn the_entry_for_the_platform_is_chosen() {
        let mut attestation = entry("c", "unknown", "unknown");
        attestation["annotations"] = json!({"vnd.docker.reference.type": "attestation-manifest"});
        let index = json!({"schemaVersion": 2, "manifests": [entry("a", "linux", "arm64"), attestation, entry("b", "linux", "amd64")]});
        let Document::Index(entries) = Document::parse(index.to_string().as_bytes(), "").unwrap() else {
            panic!("not an index")
        };
        let wanted: Platform = "linux/amd64".parse().unwrap();
        assert_eq!(
            choose(&entries, &wanted).unwrap().descriptor.digest,
            Digest::sha256(b"b")
        );
        let error = choose(&entries, &"linux/s390x".parse().unwrap()).unwrap_err();
        assert_eq!(
            error.to_string(),
            "no matching manifest for linux/s390x in the manifest list entries"
        );
    }

    #[test]
    fn the_baseline_variant_is_preferred_and_32_bit_images_come_last() {
        for (host, offered, expected) in [
            ("amd64", "amd64/v4 386 amd64/v2 amd64", "amd64"),
            ("amd64", "amd64/v4 amd64/v2", "amd64/v2"),
            ("amd64", "arm64 386", "386"),
            ("amd64/v3", "amd64/v4 amd64 amd64/v3", "amd64/v3"),
            ("arm64", "arm/v7 arm64/v9 arm64/v8.2 arm64/v8", "arm64/v8"),
            ("arm64", "amd64 arm/v6 arm/v7", "arm/v7"),
        ] {
            let entries = offered.split(' ').map(|name| {
                let (architecture, variant) = name.split_once('/').unwrap_or((name, ""));
                let mut entry = entry(name, "linux", architecture);
                entry["platform"]["variant"] = variant.into();
                index_entry(serde_json::from_value(entry).unwrap()).unwrap()
            });
            let entries: Vec<IndexEntry> = entries.collect();
            let chosen = choose(&entries, &format!("linux/{host}").parse().unwrap()).unwrap();
            assert_eq!(
                chosen.descriptor.digest,
                Digest::sha256(expected.as_bytes()),
                "{host}: {offered}"
            );
        }
    }

    #[test]
    fn docker_types_unknown_platforms_and_null_layers_are_accepted() {
        let parse = |document: serde_json::Value| Document::parse(document.to_string().as_bytes(), "");
        let mut docker = entry("a", "linux", "x86_64");
        docker["mediaType"] = MEDIA_TYPES[3].into();
        let Ok(Document::Index(entries)) =
            parse(json!({"schemaVersion": 2, "manifests": [entry("b", "", ""), docker]}))
        else {
            panic!("not an index")
        };
        assert_eq!(
            choose(&entries, &"linux/amd64".parse().unwrap())
                .unwrap()
                .descriptor
                .media_type,
            MEDIA_TYPES[3]
        );
        let mut config = json!({"mediaType": "c", "digest": Digest::sha256(b""), "size": 1});
        parse(json!({"schemaVersion": 2, "config": config, "layers": null})).unwrap();
        let sparse = json!({"digest": Digest::sha256(b""), "size": 1, "platform": {}});
        parse(json!({"schemaVersion": 2, "config": sparse, "layers": [sparse]})).unwrap();
        config["digest"] = format!("sha384:{}", "0".repeat(96)).into();
        parse(json!({"schemaVersion": 2, "config": config})).unwrap_err();
    }

    #[test]
    fn an_entry_with_an_incomplete_platform_is_skipped() {
        for platform in [json!({}), json!({"os": "linux"}), json!({"architecture": "amd64"})] {
            let mut incomplete = entry("a", "", "");
            incomplete["platform"] = platform;
            incomplete["annotations"] = json!(null);
            let index = json!({"schemaVersion": 2, "manifests": [incomplete, entry("b", "linux", "amd64")]});
            let Document::Index(entries) = Document::parse(index.to_string().as_bytes(), "").unwrap() else {
                panic!("not an index")
            };
            let chosen = choose(&entries, &"linux/amd64".parse().unwrap()).unwrap();
            assert_eq!(chosen.descriptor.digest, Digest::sha256(b"b"));
        }
    }

    #[test]
    fn ambiguous_and_obsolete_documents_are_rejected() {
        let config = json!({"mediaType": "c", "digest": Digest::sha256(b""), "size": 1});
        for (document, reason) in [
            (
                json!({"schemaVersion": 2, "config": config, "layers": [], "manifests": []}),
                "neither",
            ),
            (json!({"schemaVersion": 2}), "neither"),
            (json!({"schemaVersion": 1, "fsLayers": []}), "schema 1"),
            (json!({"schemaVersion": 3, "config": config}), "schemaVersion is 3"),
            (json!([]), "invalid"),
        ] {
            let error = Document::parse(document.to_string().as_bytes(), "")
                .unwrap_err()
                .to_string();
            assert!(error.contains(reason), "{document}: {error}");
        }
    }
}
