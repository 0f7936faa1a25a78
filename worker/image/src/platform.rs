//! Image platforms: detects the host's, parses `os/arch/variant` and ranks compatibility.
//!
//! No I/O. Architectures use Go's names, as registries do.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::json::null_is_default;

/// An operating system and CPU architecture, as registries name them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Platform {
    /// `linux`.
    #[serde(default, deserialize_with = "null_is_default")]
    pub os: String,
    /// `amd64`, `arm64`, `arm`, ...; empty means any.
    #[serde(default, deserialize_with = "null_is_default")]
    pub architecture: String,
    /// `v7`, `v8`; empty when the architecture has no variants or any will do.
    #[serde(
        default,
        deserialize_with = "null_is_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub variant: String,
}

impl Platform {
    /// The platform of this host.
    #[must_use]
    pub fn host() -> Self {
        let (architecture, variant) = normalise(std::env::consts::ARCH, "");
        Self {
            os: "linux".into(),
            architecture,
            variant,
        }
    }

    /// Ranks how well an image built for `offered` fits `self`. Lower is better, and `None` means incompatible.
    #[must_use]
    pub fn rank(&self, offered: &Self) -> Option<u8> {
        if !self.os.eq_ignore_ascii_case(&offered.os) {
            return None;
        }
        let (wanted, wanted_variant) = normalise(&self.architecture, &self.variant);
        let (image_architecture, image_variant) = normalise(&offered.architecture, &offered.variant);
        if wanted.is_empty() {
            return Some(0);
        }
        if wanted != image_architecture {
            return None;
        }
        if wanted_variant == image_variant {
            return Some(0);
        }
        if wanted_variant.is_empty() {
            // The CPU may lack a later variant's instructions, so the oldest one is the safest.
            return Some(level(&image_variant).unwrap_or(u8::MAX));
        }
        match (wanted.as_str(), level(&wanted_variant), level(&image_variant)) {
            // A CPU can run code built for an older variant of its architecture.
            ("arm" | "amd64", Some(cpu_level), Some(image_level)) if image_level <= cpu_level => {
                Some(cpu_level - image_level)
            }
            // An amd64 image without a variant is for the baseline, which every CPU runs. It ranks after all other
            // variants.
            ("amd64", Some(cpu_level), None) if image_variant.is_empty() => Some(cpu_level),
            _ => None,
        }
    }

    /// Returns the 32-bit platform whose programs this one also runs.
    pub(super) fn compatible_32_bit(&self) -> Option<Self> {
        let (architecture, variant) = match normalise(&self.architecture, "").0.as_str() {
            "amd64" => ("386", ""),
            "arm64" => ("arm", "v8"),
            _ => return None,
        };
        Some(Self {
            os: self.os.clone(),
            architecture: architecture.into(),
            variant: variant.into(),
        })
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.os)?;
        for part in [&self.architecture, &self.variant] {
            if !part.is_empty() {
                write!(f, "/{part}")?;
            }
        }
        Ok(())
    }
}

/// Error from parsing a platform.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid platform {0:?}: write it as os/architecture or os/architecture/variant, for example linux/amd64")]
pub struct PlatformError(pub String);

impl FromStr for Platform {
    type Err = PlatformError;

    fn from_str(text: &str) -> Result<Self, PlatformError> {
        let parts: Vec<&str> = text.split('/').collect();
        let is_valid = |part: &&str| {
            !part.is_empty()
                && part
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.'))
        };
        if parts.len() > 3 || !parts.iter().all(is_valid) {
            return Err(PlatformError(text.into()));
        }
        let host = Self::host();
        let part = |at: usize| parts.get(at).map_or_else(String::new, |part| part.to_ascii_lowercase());
        if parts.len() == 1 {
            let first = part(0);
            // A single component is either an operating system or an architecture for the host's operating system.
            if OPERATING_SYSTEMS.split(' ').any(|known| known == first) {
                return Ok(Self { os: first, ..host });
            }
            let (architecture, variant) = normalise(&first, "");
            if !ARCHITECTURES.split(' ').any(|known| known == architecture) {
                return Err(PlatformError(text.into()));
            }
            return Ok(Self {
                os: host.os,
                architecture,
                variant,
            });
        }
        let (architecture, variant) = normalise(&part(1), &part(2));
        Ok(Self {
            os: part(0),
            architecture,
            variant,
        })
    }
}

/// Returns Go's name for an architecture and the normalized variant.
fn normalise(architecture: &str, variant: &str) -> (String, String) {
    let architecture = architecture.to_ascii_lowercase();
    let variant = variant.to_ascii_lowercase();
    let (name, variant) = match (architecture.as_str(), variant.as_str()) {
        ("x86_64" | "x86-64" | "amd64", "v1") => ("amd64", ""),
        ("x86_64" | "x86-64" | "amd64", variant) => ("amd64", variant),
        ("i386" | "i486" | "i586" | "i686" | "x86" | "386", _) => ("386", ""),
        ("aarch64" | "arm64", "8" | "v8") => ("arm64", ""),
        ("aarch64" | "arm64", variant) => ("arm64", variant),
        ("armhf", _) | ("arm", "") => ("arm", "v7"),
        ("armel", _) => ("arm", "v6"),
        ("powerpc64le", variant) => ("ppc64le", variant),
        unchanged => unchanged,
    };
    (name.into(), variant.into())
}

/// Returns the number of a variant, such as 7 for `v7`.
fn level(variant: &str) -> Option<u8> {
    variant.strip_prefix('v')?.parse().ok()
}

const OPERATING_SYSTEMS: &str =
    "aix android darwin dragonfly freebsd illumos ios js linux macos netbsd openbsd plan9 solaris windows zos";

const ARCHITECTURES: &str = "386 amd64 amd64p32 arm armbe arm64 arm64be loong64 mips mipsle mips64 mips64le mips64p32 \
                             mips64p32le ppc ppc64 ppc64le riscv riscv64 s390 s390x sparc sparc64 wasm";

#[cfg(test)]
mod tests {
    use super::*;

    fn platform(text: &str) -> Platform {
        text.parse().unwrap()
    }

    #[test]
    fn platforms_parse_and_print() {
        assert_eq!(platform("linux/x86_64").to_string(), "linux/amd64");
        assert_eq!(platform("linux/arm64/v8").to_string(), "linux/arm64");
        assert_eq!(platform("arm").to_string(), "linux/arm/v7");
        assert_eq!(platform("linux/arm/v6").to_string(), "linux/arm/v6");
        for bad in [
            "",
            "/",
            "unknownos",
            "linux/",
            "a/b/c/d",
            "linux/amd64 ",
            "linux/\u{e9}",
        ] {
            assert!(bad.parse::<Platform>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn newer_cpu_variant_runs_older_images_but_not_the_reverse() {
        assert_eq!(platform("linux/amd64").rank(&platform("linux/amd64")), Some(0));
        assert_eq!(platform("linux/amd64").rank(&platform("linux/arm64")), None);
        assert_eq!(platform("linux/amd64").rank(&platform("windows/amd64")), None);
        assert_eq!(platform("linux/arm/v7").rank(&platform("linux/arm/v6")), Some(1));
        assert_eq!(platform("linux/arm/v6").rank(&platform("linux/arm/v7")), None);
        assert_eq!(platform("linux/arm64").rank(&platform("linux/arm64/v8")), Some(0));
    }
}
