//! Settings that confine containers or restrict API access.
//!
//! Each one takes effect or stops the daemon from starting. None is accepted and then ignored.

use serde_json::Value;
use shoal_proto::model::Ulimit;
use shoal_worker::config::{RlimitKind, SeccompProfile};

use super::error::SettingsError;
use super::flags::{FLAGS, Kind};
use super::value::Values;

/// Default restrictions for containers that do not set their own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerProtection {
    pub no_new_privileges: bool,
    pub seccomp_profile: SeccompProfile,
    pub ulimits: Vec<Ulimit>,
}

/// A dockerd flag that can ask for protection that Shoal does not implement.
struct Unsupported {
    flag: &'static str,
    /// Whether this value asks for the protection. Other values are accepted and have no effect.
    protects: fn(&str) -> bool,
    /// What Shoal lacks, as the rest of a sentence that starts with "Shoal" in the error message.
    missing: &'static str,
}

const UNSUPPORTED: &[Unsupported] = &[
    Unsupported {
        flag: "authorization-plugin",
        protects: |_| true,
        missing: "does not call authorization plugins",
    },
    Unsupported {
        flag: "selinux-enabled",
        protects: |_| true,
        missing: "does not label containers for SELinux",
    },
    Unsupported {
        flag: "rootless",
        protects: |_| true,
        missing: "runs as root",
    },
    Unsupported {
        flag: "default-runtime",
        protects: |name| !["shoal", "runc", "io.containerd.runc.v2"].contains(&name),
        missing: "runs every container with its own runtime, which isolates as runc does",
    },
    Unsupported {
        flag: "storage-opt",
        protects: |option| option.contains("size="),
        missing: "does not limit the size of a container's writable layer",
    },
];

impl ContainerProtection {
    /// Parses the settings, and rejects any that ask for unsupported protection.
    pub(super) fn parse(values: &Values) -> Result<Self, SettingsError> {
        reject_unsupported(values)?;
        let mut ulimits: Vec<Ulimit> = Vec::new();
        for text in values.all("default-ulimit") {
            let remedy = "expected NAME=SOFT[:HARD], such as nofile=1024:4096; SOFT may not exceed HARD";
            let ulimit = parse_ulimit(&text).ok_or_else(|| SettingsError::invalid("default-ulimit", &text, remedy))?;
            ulimits.retain(|earlier| earlier.name != ulimit.name);
            ulimits.push(ulimit);
        }
        Ok(Self {
            no_new_privileges: values.flag("no-new-privileges")?,
            seccomp_profile: values
                .text("seccomp-profile")
                .map(read_seccomp_profile)
                .transpose()?
                .unwrap_or_default(),
            ulimits,
        })
    }

    /// Returns the `SecurityOptions` of `docker info`.
    #[must_use]
    pub fn security_options(&self, has_apparmor: bool, has_userns: bool, has_private_cgroupns: bool) -> Vec<String> {
        let profile = match self.seccomp_profile {
            SeccompProfile::Default => "builtin",
            SeccompProfile::Unconfined => "unconfined",
            SeccompProfile::Custom(_) => "custom",
        };
        let mut options = Vec::new();
        if has_apparmor {
            options.push("name=apparmor".to_owned());
        }
        options.push(format!("name=seccomp,profile={profile}"));
        if has_userns {
            options.push("name=userns".to_owned());
        }
        if has_private_cgroupns {
            options.push("name=cgroupns".to_owned());
        }
        if self.no_new_privileges {
            options.push("name=no-new-privileges".to_owned());
        }
        options
    }
}

fn reject_unsupported(values: &Values) -> Result<(), SettingsError> {
    for flag in FLAGS {
        let Some(setting) = UNSUPPORTED.iter().find(|setting| setting.flag == flag.long) else {
            continue;
        };
        let given = match flag.kind {
            Kind::Switch if values.flag(flag.long)? => vec!["true".to_owned()],
            Kind::Switch => Vec::new(),
            Kind::One => Vec::from_iter(values.last(flag.long).map(str::to_owned)),
            Kind::Many => values.all(flag.long),
        };
        if let Some(value) = given
            .into_iter()
            .find(|value| !value.is_empty() && (setting.protects)(value))
        {
            return Err(SettingsError::Unsupported {
                flag: flag.long,
                key: flag.key,
                value,
                missing: setting.missing,
            });
        }
    }
    Ok(())
}

fn read_seccomp_profile(path: &str) -> Result<SeccompProfile, SettingsError> {
    let invalid = |cause: &dyn std::error::Error| {
        let remedy = format!("expected builtin, unconfined or the path of a profile in Docker's JSON format ({cause})");
        SettingsError::invalid("seccomp-profile", path, remedy)
    };
    match path {
        "builtin" => Ok(SeccompProfile::Default),
        "unconfined" => Ok(SeccompProfile::Unconfined),
        _ => {
            let bytes = std::fs::read(path).map_err(|error| invalid(&error))?;
            let json = shoal_syntax::text::decode(&bytes).map_err(|error| invalid(&error))?;
            SeccompProfile::parse(&json).map_err(|error| invalid(std::error::Error::source(&error).unwrap_or(&error)))
        }
    }
}

/// Reads `nofile=1024:4096` from the command line, or `nofile={"Soft":1024,"Hard":4096}` from the configuration file.
fn parse_ulimit(text: &str) -> Option<Ulimit> {
    let (name, limits) = text.split_once('=')?;
    let (soft, hard) = if limits.starts_with('{') {
        let fields: Value = serde_json::from_str(&limits.to_ascii_lowercase()).ok()?;
        (fields["soft"].as_i64()?, fields["hard"].as_i64()?)
    } else {
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        (soft.parse().ok()?, hard.parse().ok()?)
    };
    // -1 means unlimited, and becomes the largest unsigned value.
    let is_valid = soft >= -1 && hard >= -1 && soft.cast_unsigned() <= hard.cast_unsigned();
    if !is_valid {
        return None;
    }
    let kind = RlimitKind::parse(name)?;
    Some(Ulimit {
        name: kind.name().to_owned(),
        soft,
        hard,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &str) -> Result<ContainerProtection, SettingsError> {
        ContainerProtection::parse(&Values::from_arguments(arguments))
    }

    #[test]
    fn unsupported_protection_is_refused_by_name() {
        let arguments = [
            "--authorization-plugin=opa",
            "--selinux-enabled=true",
            "--rootless=true",
            "--default-runtime=runsc",
            "--storage-opt=overlay2.size=1G",
        ];
        assert_eq!(arguments.len(), UNSUPPORTED.len());
        for argument in arguments {
            let error = parse(argument).unwrap_err().to_string();
            assert!(
                error.starts_with(argument) && error.contains("not supported"),
                "{error}"
            );
        }
    }

    #[test]
    fn values_that_promise_nothing_are_accepted() {
        let flags = "--selinux-enabled=false --default-runtime runc --live-restore \
                     --iptables=false";
        assert_eq!(parse(flags).unwrap(), parse("").unwrap());
    }

    #[test]
    fn ulimits_are_read_in_both_forms_and_the_last_one_wins() {
        let flags = r#"--default-ulimit core=5 --default-ulimit nofile={"Name":"nofile","Soft":1,"Hard":2}
                       --default-ulimit core=0:-1"#;
        let ulimits = parse(flags).unwrap().ulimits;
        let found: Vec<_> = ulimits
            .iter()
            .map(|ulimit| (ulimit.name.as_str(), ulimit.soft, ulimit.hard))
            .collect();
        assert_eq!(found, [("nofile", 1, 2), ("core", 0, -1)]);
    }
}
