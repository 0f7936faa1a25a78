//! Caches compiled seccomp programs, because a service starts many containers with the same profile and capabilities.

use crate::capability::CapabilitySet;
use crate::failure::Failure;
use crate::limits::SECCOMP_CACHE_MAX;
use crate::plan::HostFacts;
use crate::seccomp::{FilterTarget, SeccompProfile, compile};

/// A least-recently-used cache of compiled programs.
#[derive(Debug, Default)]
pub(crate) struct SeccompCache {
    entries: Vec<(SeccompProfile, CapabilitySet, Vec<u64>)>,
}

impl SeccompCache {
    /// Returns the program for a profile and a capability bounding set, with one word per instruction, or `None` if the
    /// profile is unconfined.
    ///
    /// # Errors
    /// Fails if the profile is invalid or the host's architecture is unsupported.
    pub(crate) fn compile(
        &mut self,
        profile: &SeccompProfile,
        bounding: CapabilitySet,
        host: &HostFacts,
    ) -> Result<Option<Vec<u64>>, Failure> {
        if let Some(at) = self.entries.iter().position(|(known, caps, _)| known == profile && *caps == bounding) {
            let found = self.entries.remove(at);
            let program = found.2.clone();
            self.entries.push(found);
            return Ok(Some(program));
        }
        let Some(program) = compile_uncached(profile, bounding, host)? else { return Ok(None) };
        if self.entries.len() >= SECCOMP_CACHE_MAX {
            self.entries.remove(0);
        }
        self.entries.push((profile.clone(), bounding, program.clone()));
        Ok(Some(program))
    }
}

fn compile_uncached(
    profile: &SeccompProfile,
    capabilities: CapabilitySet,
    host: &HostFacts,
) -> Result<Option<Vec<u64>>, Failure> {
    let invalid =
        |value: &str, remedy: String| Failure::Invalid { field: "seccomp".to_owned(), value: value.to_owned(), remedy };
    if *profile == SeccompProfile::Unconfined {
        return Ok(None);
    }
    let Some(arch) = host.arch else {
        let remedy = "seccomp filters are not supported on this architecture; use unconfined".to_owned();
        return Err(invalid(std::env::consts::ARCH, remedy));
    };
    let target = FilterTarget { arch, capabilities, kernel: host.kernel };
    let program = compile(profile, &target).map_err(|error| invalid("custom", error.to_string()))?;
    Ok(program.map(|program| program.iter().map(|instruction| instruction.to_word()).collect()))
}
