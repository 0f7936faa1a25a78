//! Roles, the rights that they give, and what an administrator can allow a stack. The API and the store share these types.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::de::IntoDeserializer;
use serde::de::value::Error;
use serde::{Deserialize, Serialize};

/// The scope of a grant for the whole swarm.
pub const WHOLE_SWARM: &str = "*";

/// Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    Viewer,
    Operator,
    Deployer,
    Admin,
}

/// The permission that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// List and inspect, without environment values and the content of configs.
    View,
    /// Read logs and whole specs.
    Logs,
    /// Scale and restart.
    Operate,
    Deploy,
    /// Run commands in tasks, copy their files and connect to their ports.
    Exec,
    /// Give and take roles.
    Grant,
    /// Build, tag, read and push the images of a manager.
    Build,
    /// Everything else. Only an administrator of the whole swarm has it.
    Administer,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Rights {
    /// The user's role in each scope. A scope is the name of a stack, or [`WHOLE_SWARM`].
    pub roles: BTreeMap<String, UserRole>,
    pub build: bool,
}

impl Rights {
    #[must_use]
    pub fn of(role: UserRole, scope: &str) -> Self {
        Self {
            roles: [(scope.to_owned(), role)].into(),
            build: false,
        }
    }

    #[must_use]
    pub fn is_admin(&self) -> bool {
        self.roles.get(WHOLE_SWARM) == Some(&UserRole::Admin)
    }

    /// Returns the role for an object in `stack`: the higher of the roles for that stack and for the whole swarm. For
    /// an object that is in no stack, only the role for the whole swarm counts.
    #[must_use]
    pub fn role(&self, stack: Option<&str>) -> Option<UserRole> {
        let swarm_role = self.roles.get(WHOLE_SWARM);
        let stack_role = stack.and_then(|stack| self.roles.get(stack));
        swarm_role.max(stack_role).copied()
    }

    /// Returns whether the user has the right for an object in `stack`, or for an object in no stack if that is `None`.
    #[must_use]
    pub fn has(&self, right: Right, stack: Option<&str>) -> bool {
        match right.least_role() {
            Some(least) => self.role(stack) >= Some(least),
            None => self.is_admin() || (right == Right::Build && self.build),
        }
    }

    /// Returns whether the user has the right for the whole swarm, or for at least one stack.
    #[must_use]
    pub fn has_anywhere(&self, right: Right) -> bool {
        self.has(right, None)
            || right
                .least_role()
                .is_some_and(|least| self.roles.values().any(|role| *role >= least))
    }
}

impl Right {
    /// Returns the lowest role that gives this right, or `None` if no role for a stack gives it.
    fn least_role(self) -> Option<UserRole> {
        match self {
            Self::View => Some(UserRole::Viewer),
            Self::Logs | Self::Operate => Some(UserRole::Operator),
            Self::Deploy | Self::Exec => Some(UserRole::Deployer),
            Self::Grant => Some(UserRole::Admin),
            Self::Build | Self::Administer => None,
        }
    }

    /// Returns the message for a user who lacks this right.
    #[must_use]
    pub fn refusal(self, user: &str, object: &str) -> String {
        let fix = match (self, self.least_role()) {
            (_, Some(role)) => format!("it needs the role {role} there"),
            (Self::Build, None) => "an administrator can give it with shoal user grant --build".to_owned(),
            (_, None) => "it needs the role admin for the whole swarm".to_owned(),
        };
        format!("{DENIED}{user} lacks the right '{self}' for {object}: {fix}")
    }
}

/// The beginning of every refusal's message.
pub const DENIED: &str = "access denied: ";

/// A kind of thing outside a stack that its deployers may use only with permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Allowance {
    Alias,
    Api,
    Backup,
    Bind,
    Capability,
    Config,
    ForwardAuth,
    Host,
    LogDriver,
    Network,
    Port,
    Resource,
    Secret,
    Sysctl,
    Ulimit,
    Volume,
}

pub type Allowances = BTreeMap<Allowance, BTreeSet<String>>;

/// The OIDC tokens that sign a user in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct OidcTrust {
    pub issuer: String,
    pub audience: String,
    /// A token must have all of them.
    pub claims: BTreeMap<String, String>,
    /// The roots that the issuer's certificate may have besides the system's, in PEM.
    pub roots: String,
}

/// The claims of common issuers whose value a stranger cannot choose. Any other claim, such as `ref`, `environment`,
/// `repository_visibility` or the `job_workflow_ref` of a shared workflow, can have the same value in a stranger's
/// repository.
const OWNER_CLAIMS: &str = "sub repo repository repository_id repository_owner repository_owner_id workflow_ref \
    project project_id project_path namespace_id namespace_path job_project_id job_project_path \
    repositoryUuid workspaceUuid organization_id organization_slug pipeline_id \
    oidc.circleci.com/org-id oidc.circleci.com/project-id oidc.circleci.com/vcs-origin \
    terraform_organization_id terraform_organization_name terraform_workspace_id email oid tid";

impl OidcTrust {
    /// Returns whether the claims say whose jobs may sign in. An issuer signs tokens for all of its customers, so
    /// without such a claim any of them could sign in.
    #[must_use]
    pub fn names_owner(&self) -> bool {
        OWNER_CLAIMS.split(' ').any(|name| self.claims.contains_key(name))
    }

    /// Returns the problem and its fix, if an earlier release has accepted claims that name no owner.
    #[must_use]
    pub fn warning(&self, user: &str) -> Option<[String; 2]> {
        if self.names_owner() {
            return None;
        }
        Some([
            format!(
                "no claim of user {user} names a repository, so any customer of {} may be able to sign in",
                self.issuer
            ),
            format!(
                "run 'shoal user rm {user}', and create it again with a claim such as repository_id, project_id or sub"
            ),
        ])
    }
}

macro_rules! display_as_serialized {
    ($($name:ident),+) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(out)
            }
        }
    )+};
}

display_as_serialized!(UserRole, Right, Allowance);

impl FromStr for UserRole {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::deserialize(text.into_deserializer())
    }
}

impl FromStr for Allowance {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::deserialize(text.into_deserializer())
    }
}

/// Takes the place of a value that the caller may not see.
pub const HIDDEN: &str = "(hidden)";

/// Replaces the values of environment variables.
pub fn hide_values(env: &mut [String]) {
    for variable in env {
        if let Some(sign) = variable.find('=') {
            variable.replace_range(sign + 1.., HIDDEN);
        }
    }
}
