//! Caches compiled seccomp programs, because a service starts many containers with the same profile and capabilities.

use crate::capability::CapabilitySet;
use crate::failure::Failure;
use crate::limits::SECCOMP_CACHE_MAX;
use crate::plan::HostFacts;
use crate::seccomp::{FilterTarget, SeccompProfile, compile};
use crate::spec::{AppArmorProfile, ContainerSpec};
use crate::sys::Instruction;

/// A least-recently-used cache of compiled programs.
#[derive(Debug, Default)]
pub(crate) struct SeccompCache {
    /// The most recently used comes last.
    entries: Vec<CachedProgram>,
}

#[derive(Debug)]
struct CachedProgram {
    profile: SeccompProfile,
    target: FilterTarget,
    program: Vec<u64>,
}

impl SeccompCache {
    /// Returns the program for a container's process with this capability bounding set, with one word per instruction,
    /// or `None` if the container is unconfined.
    ///
    /// # Errors
    /// Fails if the profile is invalid or the host's architecture is unsupported.
    pub(crate) fn compile(
        &mut self,
        spec: &ContainerSpec,
        capabilities: CapabilitySet,
        host: &HostFacts,
    ) -> Result<Option<Vec<u64>>, Failure> {
        let profile = &spec.seccomp;
        if *profile == SeccompProfile::Unconfined {
            return Ok(None);
        }
        let Some(arch) = host.arch else {
            let remedy = "seccomp filters are not supported on this architecture; use unconfined".to_owned();
            return Err(invalid(std::env::consts::ARCH, remedy));
        };
        let apparmor_filters_sockets =
            host.apparmor_mediates_sockets && spec.apparmor.name(host.apparmor) == Some(AppArmorProfile::DEFAULT_NAME);
        let target = FilterTarget {
            arch,
            capabilities,
            kernel: host.kernel,
            apparmor_filters_sockets,
        };
        let cached_index = self
            .entries
            .iter()
            .position(|entry| entry.profile == *profile && entry.target == target);
        if let Some(index) = cached_index {
            let found = self.entries.remove(index);
            let program = found.program.clone();
            self.entries.push(found);
            return Ok(Some(program));
        }
        let compiled = compile(profile, &target).map_err(|error| invalid("custom", error.to_string()))?;
        // `compile` returns `None` only for an unconfined profile, which was handled above.
        let instructions = compiled.unwrap_or_default();
        let program: Vec<u64> = instructions.into_iter().map(Instruction::to_word).collect();
        if self.entries.len() >= SECCOMP_CACHE_MAX {
            self.entries.remove(0);
        }
        self.entries.push(CachedProgram {
            profile: profile.clone(),
            target,
            program: program.clone(),
        });
        Ok(Some(program))
    }
}

fn invalid(value: &str, remedy: String) -> Failure {
    Failure::Invalid {
        field: "seccomp".to_owned(),
        value: value.to_owned(),
        remedy,
    }
}
