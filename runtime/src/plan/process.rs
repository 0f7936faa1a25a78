//! Plans one process: a container's main process or one started by `exec`.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::capability::Capabilities;
use crate::cgroup::CgroupLocation;
use crate::failure::Failure;
use crate::limits::GROUPS_MAX;
use crate::plan::namespaces::NamespacePlan;
use crate::spec::{ExecSpec, ProcessSpec, Rlimit};
use crate::sys::{Instruction, Scheduler};

/// The settings that the child applies to itself once it is inside the container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProcessPlan {
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<String>,
    pub(crate) cwd: String,
    pub(crate) user: PlannedUser,
    pub(crate) capabilities: Capabilities,
    pub(crate) no_new_privileges: bool,
    pub(crate) rlimits: Vec<Rlimit>,
    /// Inherited if unset.
    pub(crate) oom_score_adj: Option<i32>,
    pub(crate) terminal: bool,
    /// Rows and columns.
    pub(crate) terminal_size: Option<(u16, u16)>,
    /// The seccomp program, with one word per instruction, or `None` if unconfined.
    pub(crate) seccomp: Option<Vec<u64>>,
    /// The AppArmor profile, or `None` if unconfined.
    pub(crate) apparmor: Option<String>,
    /// Kills the process when the keeper (the container supervisor) exits. This is for a container that may run only
    /// until a lease expires, because only the keeper enforces that.
    pub(crate) ends_with_keeper: bool,
    pub(crate) options: ProcessOptions,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PlannedUser {
    /// `USER[:GROUP]` and additional groups, which only the container's own passwd and group files can resolve.
    Names { user: String, groups: Vec<String> },
    /// Exactly these IDs and supplementary groups.
    Ids { uid: u32, gid: u32, groups: Vec<u32> },
}

/// Settings that most processes do without.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct ProcessOptions {
    /// Applies the default open-file limit, unless the rlimits have one.
    pub(crate) default_open_files: bool,
    /// Defaults to 022.
    pub(crate) umask: Option<u32>,
    pub(crate) scheduler: Option<Scheduler>,
    /// The class and the level.
    pub(crate) io_priority: Option<(u8, u8)>,
    pub(crate) personality: Option<u32>,
    /// `SECCOMP_FILTER_FLAG_*`.
    pub(crate) seccomp_flags: u64,
    pub(crate) seccomp_listener: Option<SeccompListener>,
    /// Inherits the session keyring instead of getting a new one.
    pub(crate) keeps_keyring: bool,
    /// The number of descriptors after stderr that the command inherits.
    pub(crate) preserved_descriptors: u32,
}

/// The socket that receives the seccomp filter's notification descriptor.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SeccompListener {
    pub(crate) path: PathBuf,
    /// The OCI container process state, without the process's PID.
    pub(crate) message: serde_json::Value,
}

/// The plan for a process that joins a running container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ExecPlan {
    /// The container's cgroup directories, one per hierarchy.
    pub(crate) cgroup: CgroupLocation,
    pub(crate) process: ProcessPlan,
    /// The `CLONE_NEW*` flags of the namespaces to join, except for the PID namespace.
    pub(crate) namespaces: i32,
    /// The host's UID and GID of the user namespace's root.
    pub(crate) root_ids: Option<(u32, u32)>,
    /// The PID of the init process, if it entered its root with chroot(2). Joining its mount namespace does not lead to
    /// that root, so the new process takes its root from this PID.
    pub(crate) root_of: Option<u32>,
    /// The CPU affinity before and after entering the cgroup. If both are empty, the affinity is that of the cgroup.
    pub(crate) initial_cpus: Vec<usize>,
    pub(crate) final_cpus: Vec<usize>,
}

impl ExecPlan {
    /// Plans a process that joins the namespaces of a container. `container` is the plan that it was started with.
    pub(crate) fn new(cgroup: CgroupLocation, process: ProcessPlan, container: &NamespacePlan) -> Self {
        let always =
            libc::CLONE_NEWNS | libc::CLONE_NEWNET | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS | libc::CLONE_NEWCGROUP;
        // The user and time namespaces are joined only if the container has its own. A process cannot join the user
        // namespace that it is already in, and not every kernel has time namespaces.
        let user = if container.user.is_some() {
            libc::CLONE_NEWUSER
        } else {
            0
        };
        let time = container.entered() & libc::CLONE_NEWTIME;
        let namespaces = always | user | time;
        Self {
            cgroup,
            process,
            namespaces,
            root_ids: container.root_ids(),
            root_of: None,
            initial_cpus: Vec::new(),
            final_cpus: Vec::new(),
        }
    }
}

/// Plans the container's main process.
pub(super) fn plan_process(process: &ProcessSpec, seccomp: Option<Vec<u64>>) -> Result<ProcessPlan, Failure> {
    let plan = ProcessPlan {
        args: process.args.clone(),
        env: process.env.clone(),
        cwd: process.cwd.clone(),
        user: PlannedUser::Names {
            user: process.user.clone(),
            groups: process.additional_groups.clone(),
        },
        capabilities: process.capabilities,
        no_new_privileges: process.no_new_privileges,
        rlimits: process.rlimits.clone(),
        oom_score_adj: Some(process.oom_score_adj.unwrap_or(0)),
        terminal: process.terminal,
        terminal_size: process.terminal_size,
        seccomp,
        apparmor: None,
        ends_with_keeper: false,
        options: ProcessOptions {
            default_open_files: true,
            ..ProcessOptions::default()
        },
    };
    check_process("process", &plan)?;
    Ok(plan)
}

impl ProcessPlan {
    /// Plans an `exec` process that inherits this process's settings.
    ///
    /// # Errors
    /// Fails with the first invalid field.
    pub(crate) fn for_exec(self, exec: &ExecSpec) -> Result<Self, Failure> {
        let name = |pair: &str| pair.split('=').next().unwrap_or_default().to_owned();
        let overridden: Vec<String> = exec.env.iter().map(|pair| name(pair)).collect();
        let mut env: Vec<String> = self
            .env
            .into_iter()
            .filter(|pair| !overridden.contains(&name(pair)))
            .collect();
        // A bare `NAME` only unsets the variable, so it is not added.
        env.extend(exec.env.iter().filter(|pair| pair.contains('=')).cloned());
        let plan = Self {
            args: exec.args.clone(),
            env,
            cwd: exec.cwd.clone().unwrap_or(self.cwd),
            user: match (self.user, exec.user.clone()) {
                (PlannedUser::Names { groups, .. }, Some(user)) => PlannedUser::Names { user, groups },
                (_, Some(user)) => PlannedUser::Names {
                    user,
                    groups: Vec::new(),
                },
                (inherited, None) => inherited,
            },
            capabilities: exec.capabilities.unwrap_or(self.capabilities),
            terminal: exec.terminal,
            terminal_size: exec.terminal_size,
            ..self
        };
        check_process("exec", &plan)?;
        Ok(plan)
    }
}

/// Validates the name of an AppArmor profile.
pub(super) fn check_profile_name(name: &str) -> Result<String, Failure> {
    // The kernel truncates a request at one page, which could select another profile.
    const PROFILE_NAME_BYTES_MAX: usize = 1024;
    if name.trim().is_empty() || name.len() > PROFILE_NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(Failure::invalid(
            "AppArmor profile",
            name,
            "use the name of a loaded profile, as shown by aa-status",
        ));
    }
    Ok(name.to_owned())
}

/// Validates a planned process. An error names its field as `PREFIX.FIELD`.
pub(super) fn check_process(prefix: &str, plan: &ProcessPlan) -> Result<(), Failure> {
    let reject = |field: &str, value: &str, remedy: &str| {
        Err(Failure::Invalid {
            field: format!("{prefix}.{field}"),
            value: value.to_owned(),
            remedy: remedy.to_owned(),
        })
    };
    if plan.args.first().is_none_or(String::is_empty) {
        return reject("args", "", "specify a command");
    }
    if let Some(argument) = plan.args.iter().find(|argument| argument.contains('\0')) {
        return reject("args", argument, "an argument cannot contain a NUL byte");
    }
    let is_malformed =
        |pair: &&String| pair.contains('\0') || pair.split_once('=').is_none_or(|(name, _)| name.is_empty());
    if let Some(pair) = plan.env.iter().find(is_malformed) {
        return reject("env", pair, "use the form NAME=value");
    }
    if !plan.cwd.starts_with('/') || plan.cwd.contains('\0') {
        return reject("cwd", &plan.cwd, "use an absolute path in the container");
    }
    let groups = match &plan.user {
        PlannedUser::Names { groups, .. } => groups.len(),
        PlannedUser::Ids { groups, .. } => groups.len(),
    };
    if groups > GROUPS_MAX {
        return reject("additional_groups", &groups.to_string(), "specify at most 65536 groups");
    }
    if let Some(limit) = plan.rlimits.iter().find(|limit| limit.soft > limit.hard) {
        return reject(
            "rlimits",
            &format!("{}={}:{}", limit.kind, limit.soft, limit.hard),
            "the soft limit cannot exceed the hard limit",
        );
    }
    if let Some(score) = plan.oom_score_adj.filter(|score| !(-1000..=1000).contains(score)) {
        return reject("oom_score_adj", &score.to_string(), "use a value from -1000 to 1000");
    }
    Ok(())
}

impl fmt::Display for ProcessPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for limit in &self.rlimits {
            writeln!(f, "rlimit {} {}:{}", limit.kind, limit.soft, limit.hard)?;
        }
        if let Some(score) = self.oom_score_adj {
            writeln!(f, "oom_score_adj {score}")?;
        }
        match &self.user {
            PlannedUser::Names { user, groups } => writeln!(f, "user {user:?} and groups {groups:?}")?,
            PlannedUser::Ids { uid, gid, groups } => writeln!(f, "user {uid}:{gid} and groups {groups:?}")?,
        }
        writeln!(f, "capabilities {:#x}", self.capabilities.bounding.bits())?;
        if self.no_new_privileges {
            writeln!(f, "no new privileges")?;
        }
        if let Some(profile) = &self.apparmor {
            writeln!(f, "apparmor {profile}")?;
        }
        match &self.seccomp {
            Some(program) => writeln!(f, "seccomp, {} instructions", program.len())?,
            None => writeln!(f, "seccomp unconfined")?,
        }
        writeln!(
            f,
            "{} {:?} in {}",
            if self.terminal {
                "execute with a terminal"
            } else {
                "execute"
            },
            self.args,
            self.cwd
        )
    }
}

impl Instruction {
    /// Packs the instruction into one word for serialization.
    pub(crate) fn to_word(self) -> u64 {
        u64::from(self.code) | u64::from(self.jt) << 16 | u64::from(self.jf) << 24 | u64::from(self.k) << 32
    }

    /// The reverse of `to_word`.
    pub(crate) fn from_word(word: u64) -> Self {
        Self {
            code: word as u16,
            jt: (word >> 16) as u8,
            jf: (word >> 24) as u8,
            k: (word >> 32) as u32,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instruction_round_trips_through_a_word() {
        let instruction = Instruction {
            code: 0x35,
            jt: 3,
            jf: 250,
            k: 0xdead_beef,
        };
        assert_eq!(Instruction::from_word(instruction.to_word()), instruction);
    }

    #[test]
    fn exec_inherits_the_containers_settings_unless_overridden() {
        let mut process = ProcessSpec::new(vec!["sh".into()]);
        process.env = vec!["A=1".into(), "B=2".into()];
        process.user = "web".into();
        process.cwd = "/srv".into();
        let plan = plan_process(&process, None).unwrap();
        let mut exec = ExecSpec::new(vec!["id".into()]);
        exec.env = vec!["B=3".into(), "C=4".into()];
        let joined = plan.clone().for_exec(&exec).unwrap();
        assert_eq!(
            (joined.env, joined.user, joined.cwd),
            (
                vec!["A=1".into(), "B=3".into(), "C=4".into()],
                plan.user.clone(),
                "/srv".into()
            )
        );
        exec.env = vec!["A".into()];
        assert_eq!(plan.clone().for_exec(&exec).unwrap().env, ["B=2"]);
        exec.user = Some("0".into());
        exec.args.clear();
        assert!(plan.for_exec(&exec).is_err());
    }
}
